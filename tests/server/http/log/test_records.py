"""Appending, reading and cursors over HTTP."""

import asyncio
import base64
from dataclasses import dataclass
from datetime import UTC, datetime
from functools import partial

import msgspec
import pydantic
import pytest

from fencepost import Outbox, Record
from fencepost.embedded.log import service
from fencepost.server.http import prepared
from fencepost.transport.address import parse_address

from ....embedded.log.small_disks import MIB, small_disks  # noqa: F401 - a fixture
from ....waiting import eventually_async
from ..world import JSON, problem, single_node
from .support import append, client_of, data_of, read, served, token_for

pytestmark = pytest.mark.slow


@dataclass
class Moved:
    cents: int


@dataclass
class Fee:
    cents: int = 30


@dataclass
class Paid:
    fees: list[Fee]
    currency: str = "EUR"


class PaidModel(pydantic.BaseModel):
    fees: list[Fee]
    currency: str = "EUR"


@pytest.mark.parametrize("kind", [Paid, PaidModel])
async def test_a_typed_log_drops_no_field_of_a_record_and_stores_its_defaults(kind):
    async with served(log={"record_type": kind}) as (_, http):
        refused = await append(http, data={"fees": [{"cent": 5}], "curency": "JPY"})
        assert problem(refused) == (400, "COMMAND_INVALID")
        assert "no field 'curency', 'fees[].cent'" in refused.json()["detail"]
        await append(http, data={"fees": [{}]})
        assert [each["data"] for each in (await read(http))["records"]] == [
            {"fees": [{"cents": 30}], "currency": "EUR"}
        ]


async def test_a_follower_appends_all_or_none_with_streams_expectations_and_keys():
    async with served(3) as (cluster, http):
        assert (await append(http, "k", data=1, stream="ada", expected=0)).json() == {"offset": 1, "replayed": False}
        again = await append(cluster.http[await cluster.leader()], "k", data=1, stream="ada", expected=0)
        assert (again.json(), again.headers["idempotent-replayed"]) == ({"offset": 1, "replayed": True}, "true")
        assert problem(await append(http, "k", data=2, stream="ada")) == (422, "OPERATION_ID_REUSED")

        both = {"stream": "ada", "records": [{"data": 2}, {"data": 3, "stream": "bob"}]}
        conflict = await append(http, **both, expected={"bob": 0, "ada": 7})
        assert problem(conflict) == (409, "OFFSET_CONFLICT")
        assert (conflict.json()["stream"], conflict.json()["last"]) == ("ada", 1)
        assert (await append(http, **both, expected={"bob": 0, "ada": 1})).json()["offset"] == 3
        assert (await append(http, data=4, expected=2)).json()["last"] == 3
        assert (await append(http, data=None, expected=3)).json()["offset"] == 4

        fields = ("offset", "time_ns", "key", "stream", "version")
        own = await cluster.machines["n1"].read()
        told = (await read(http))["records"]
        assert [[each[name] for name in fields] for each in told] == [[getattr(r, n) for n in fields] for r in own]
        assert [(each["stream"], each["data"]) for each in told] == [("ada", 1), ("ada", 2), ("bob", 3), (None, None)]


async def test_json_is_stored_as_it_was_sent_and_other_bytes_are_base64():
    text = '{"z":1.10,"a":[123456789012345678901234567890,0.1234567890123456789012],"é":"\\n"}'
    async with served() as (cluster, http):
        await http.post("records", content='{"data":\n' + text.replace(",", ",\r\n ") + "}", headers=JSON)
        await append(http, records=[{"base64": "/wA="}, {"base64": ""}])
        await cluster.machines["n1"].append(b'{\n"a": 1}', msgspec.msgpack.encode({"b": 2}))
        assert [each.data for each in await cluster.machines["n1"].read(limit=3)] == [text.encode(), b"\xff\0", b""]
        assert f'"data":{text}}}' in (await http.get("records")).text
        shown = [each.get("data", each.get("base64")) for each in (await read(http, start=2))["records"]]
        assert shown == ["/wA=", "", {"a": 1}, {"b": 2}]
        (exact,) = (await read(http, start=4, limit=1, format="base64"))["records"]
        assert (base64.b64decode(exact["base64"]), "data" in exact) == (b'{\n"a": 1}', False)


INVALID = [
    {},
    {"cents": 5},
    {"data": 1, "base64": "AA=="},
    {"base64": "not base64"},
    {"base64": "é"},
    {"records": []},
    {"records": [{}]},
    {"data": 1, "records": [{"data": 1}]},
    {"records": [{"data": 1}, {"data": 1, "stream": "a"}]},
    {"records": [{"data": 1, "stream": "a"}, {"data": 1, "stream": "b"}], "expected": 0},
    {"records": [{"data": 1, "stream": "b"}], "stream": "a", "expected": 0},
    {"data": 1, "stream": ""},
    {"data": 1, "stream": "a\nb"},
    {"data": 1, "stream": "é" * 200},
    {"data": 1, "expected": -1},
    {"data": 1, "key": ""},
    {"data": 1, "key": "k" * 300},
]


async def test_an_invalid_request_appends_nothing():
    async with served() as (_, http):
        for body in INVALID:
            assert problem(await append(http, **body)) == (400, "COMMAND_INVALID"), body
        for text in ("{", "[]", '{"data": 1, "data": 2}', '{"data": NaN}', '{"data": ' + "[" * 9999 + "]" * 9999 + "}"):
            assert problem(await http.post("records", content=text, headers=JSON)) == (400, "COMMAND_INVALID"), text
        assert problem(await append(http, data="x" * 1_000_000)) == (413, "TOO_LARGE")
        # A page of another site can send these without a preflight. The empty one must not vouch for the next.
        assert (await http.post("records")).status_code == 400
        for headers in ({}, {"Content-Type": "text/plain"}):
            assert (await http.post("records", content='{"data": 1}', headers=headers)).status_code == 415
        assert (
            await http.post("records", json={"data": 1}, headers={"Origin": "http://other.test"})
        ).status_code == 403
        for query in ("start=0", "limit=1001", "since=today", "after=7", "after=1-0-0", "start=3&end=1&backwards=true"):
            assert problem(await http.get(f"records?{query}")) == (400, "COMMAND_INVALID"), query
        assert (await append(http, data="x" * 999_998)).json()["offset"] == 1


async def test_concurrent_appends_share_proposals_and_a_bad_record_fails_only_its_caller(monkeypatch):
    calls, call = [], prepared.PreparedAppend.__call__
    monkeypatch.setattr(prepared.PreparedAppend, "__call__", lambda *given: calls.append(call(*given)) or calls[-1])
    async with served(log={"record_type": Moved}) as (cluster, http):
        node, log = cluster.nodes["n1"], cluster.machines["n1"]
        assert "cents" in (await append(http, data={"cents": "five"})).json()["detail"]
        for wave in ("first", "prepared"):
            bodies = [{"data": {"cents": n}} for n in range(30)]
            bodies[7], bodies[9] = {"base64": "/w=="}, {"data": {"cents": 9}, "expected": 999}
            answers = await asyncio.gather(*(append(http, f"{wave}{n}", **each) for n, each in enumerate(bodies)))
            assert {n: each.status_code for n, each in enumerate(answers) if each.is_error} == {7: 400, 9: 409}
            stored = {each.offset: each.data for each in await log.read()}
            assert all(stored[each.json()["offset"]] == Moved(n) for n, each in enumerate(answers) if each.is_success)
        assert calls.count(True) > 10

        sizes, append_all = [], service.LogService._append
        monkeypatch.setattr(service.LogService, "_append", lambda *a: sizes.append(len(a[1])) or append_all(*a))
        await asyncio.gather(*(append(http, f"shared{n}", data={"cents": n}) for n in range(30)))
        assert (sum(sizes), max(sizes) > 1) == (30, True)
        assert node._started.server.http_port._app._backend.requests == 0


async def test_pages_cover_a_range_in_either_direction():
    async def pages(**query):
        found, bound = [], "end" if query.get("backwards") else "start"
        while True:
            page = await read(http, limit=2, **query)
            found.append([each["data"] for each in page["records"]])
            if page["next"] is None:
                return found
            query[bound] = page["next"]

    async with served() as (_, http):
        assert await read(http) == {"first": 1, "last": 0, "records": [], "next": None}
        await append(http, records=[{"data": n, "stream": "odd" if n % 2 else "a/b c"} for n in range(1, 6)])
        since = datetime.now(UTC).isoformat()
        await append(http, data=6)
        assert await pages() == [[1, 2], [3, 4], [5, 6]]
        assert await pages(start=2, end=4) == [[2, 3], [4]]
        assert await pages(start=2, backwards=True) == [[6, 5], [4, 3], [2]]
        assert await pages(stream="odd", backwards=True) == [[5, 3], [1]]
        assert await pages(stream="a/b c", consistency="stale") == [[2, 4]]
        assert await pages(since=since) == [[6]]
        assert await pages(start=9) == await pages(end=0) == await pages(stream="none") == [[]]
        third = (await read(http))["records"][2]["position"]
        assert (await data_of(http, after=third), await data_of(http, after=third, stream="odd")) == ([4, 5, 6], [5])


async def test_a_cursor_is_saved_listed_and_deleted_and_the_remedy_for_lost_records_works():
    def save(**body):
        return http.post("cursors/team%2Fbilling/save", json=body)

    async with served(3) as (_, http):
        await append(http, records=[{"data": n} for n in range(1, 6)])
        positions = [each["position"] for each in (await read(http))["records"]]
        assert (await save(position=positions[1])).json() == (await save(offset=1)).json() == {"offset": 2}
        assert await data_of(http, cursor="team/billing") == [3, 4, 5]
        assert (await save(offset=1, rewind=True)).json() == {"offset": 1}
        assert [(await save(**each)).status_code for each in ({}, {"offset": 6}, {"position": "2-0-1"})] == [
            400,
            409,
            409,
        ]
        assert (await http.get("log")).json()["cursors"] == {"team/billing": 1}

        assert problem(await http.post("log/truncate", json={"before": 99})) == (409, "PROPOSAL_REJECTED")
        assert (await http.post("log/truncate", json={"before": 4})).json() == {"first": 4}
        gone = await http.get("records", params={"cursor": "team/billing"})
        assert (problem(gone), gone.json()["first"]) == ((410, "RECORDS_TRUNCATED"), 4)
        assert "start=4, and then POST /v1/cursors/team%2Fbilling/save" in gone.json()["next"]
        await save(position=(await read(http, cursor="team/billing", start=4))["records"][0]["position"])
        assert await data_of(http, cursor="team/billing") == [5]

        assert (await http.post("cursors/team/billing/delete")).status_code == 200
        assert problem(await http.post("cursors/team/billing/confirm")) == (404, "NOT_FOUND")


async def test_a_cursor_of_one_stream_does_not_lag_behind_the_others():
    async with served() as (_, http):
        await append(http, records=[{"data": 0, "stream": name} for name in "abba"])
        await http.post("cursors/one/save", json={"offset": 1, "stream": "a"})
        await http.post("cursors/all/save", json={"offset": 1})

        async def look():
            cursors = (await http.get("cluster")).json()["nodes"][0]["log"]["cursors"]
            return {name: each["lag"] for name, each in cursors.items()} == {"one": 1, "all": 3}

        await eventually_async(look, within_s=30, what="each cursor's own lag")


async def test_each_rebuild_of_a_delivery_has_new_ids():
    outbox, handled = Outbox(), asyncio.Queue()
    outbox.handlers("totals", guarantee="keyed")
    loop = asyncio.get_running_loop()

    @outbox.effect(resource="totals")
    async def project(context, record: Record[int]):
        loop.call_soon_threadsafe(handled.put_nowait, (record.offset, context.operation_id))

    outbox.deliver(project)
    async with served(3, outbox=outbox) as (_, http), asyncio.timeout(60):
        await append(http, data=1)
        seen = [await handled.get()]
        assert problem(await http.post("deliveries/none/confirm")) == (404, "NOT_FOUND")
        assert problem(await http.post(f"deliveries/{project.name}/rebuild")) == (409, "WRONG_STATE")
        assert problem(await http.post(f"deliveries/{project.name}/delete")) == (409, "WRONG_STATE")
        assert (await http.post(f"deliveries/{project.name}/skip", json={"offset": 7})).status_code == 409
        for _ in range(2):
            await http.get(f"commands/{seen[-1][1]}", params={"wait": "done"})
            await http.post("resources/totals/pause")
            assert (await http.post(f"deliveries/{project.name}/rebuild")).json()["offset"] == 0
            await http.post("resources/totals/resume")
            seen.append(await handled.get())
        assert ([offset for offset, _ in seen], len(set(seen))) == ([1, 1, 1], 3)


async def test_a_writer_that_disconnects_gives_its_place_back():
    request = b"POST /v1/records HTTP/1.1\r\nHost: localhost\r\nContent-Type: application/json\r\nContent-Length: 10"
    request += b'\r\n\r\n{"data":1}'
    async with served(3) as (cluster, _):
        leader = await cluster.leader()
        backend = cluster.nodes[leader]._started.server.http_port._app._backend
        ends = [await asyncio.open_connection(*parse_address(cluster.settings_of(leader).http)) for _ in range(2)]
        ends[0][1].write(request)  # Its next request takes the fast path.
        await ends[0][0].readuntil(b"}\n")
        cluster.partition(leader)

        async def has(requests, prepared):
            return (backend.requests, backend.appends.in_progress) == (requests, prepared)

        for _, writer in ends:
            writer.write(request)
        await eventually_async(partial(has, 2, 1), within_s=10, what="two waiting appends")
        for _, writer in ends:
            writer.close()
        await eventually_async(partial(has, 0, 0), within_s=15, what="their end")


async def test_each_route_needs_its_role_on_a_follower_and_the_leader_audits_the_caller(caplog):
    caplog.set_level("INFO", "fencepost.audit")
    requests = {
        "read": [("GET", "log", None), ("GET", "records", None)],
        "submit": [("POST", "records", {"data": 1}), ("POST", "cursors/c/save", {"offset": 0})],
        "operate": [("POST", "log/truncate", {"before": 1}), ("POST", "deliveries/d/rebuild", {})],
    }
    async with served(3) as (cluster, _):
        follower = await cluster.follower()
        for role, denied in ("read", {"submit", "operate"}), ("submit", {"read", "operate"}), ("operate", {"submit"}):
            async with client_of(cluster, follower, await token_for(cluster, f"the-{role}", role)) as http:
                for right, each in requests.items():
                    for method, path, body in each * 2:
                        status = (await http.request(method, path, json=body)).status_code
                        assert (status == 403, status < 500) == (right in denied, True), (role, path, status)
    assert any("records.truncate" in each and "the-operate" in each for each in map(str, map(vars, caplog.records)))


async def test_without_a_quorum_an_append_says_what_is_safe_and_only_stale_reads_work():
    async with served(3) as (cluster, _):
        http = cluster.http[leader := await cluster.leader()]
        await append(http, data=1)
        cluster.partition(leader)
        keyed, plain = await asyncio.gather(append(http, "k", "1s", data=2), append(http, timeout="1s", data=3))
        assert (problem(keyed), "same Idempotency-Key" in keyed.json()["next"]) == ((504, "OUTCOME_UNKNOWN"), True)
        assert plain.status_code == 503 or "read the log" in plain.json()["next"]
        assert await data_of(http, consistency="stale") == [1]
        cluster.heal()
        assert (await append(http, "k", data=2)).status_code == 200
        assert (await data_of(http)).count(2) == 1


async def test_a_full_log_gives_507_until_it_is_truncated(disks):
    disks["n1"] = 32 * MIB
    async with served() as (_, http):
        while (answer := await append(http, data="x" * 500_000)).is_success:
            last = answer.json()["offset"]
        assert (problem(answer), "POST /v1/log/truncate" in answer.json()["next"]) == ((507, "LOG_FULL"), True)
        await http.post("log/truncate", json={"before": last + 1})
        async with asyncio.timeout(30):
            while (answer := await append(http, data=1)).status_code == 507:
                pass
        assert answer.json()["offset"] == last + 1


async def test_a_cluster_without_a_log_says_how_to_get_one(tmp_path):
    async with single_node(tmp_path) as http:
        for answer in await http.get("v1/records"), await http.post("v1/records", json={"data": 1}):
            assert (problem(answer), "cluster init --log" in answer.json()["next"]) == (
                (404, "NOT_FOUND"),
                True,
            )
