"""What each command that lists nodes prints after a member of five was replaced, and others have failed."""

import json
import re
import shutil

import pytest

from fencepost import __version__
from fencepost.raft.core.level import FLOOR_LEVEL
from fencepost.server.config.cluster_files import client_address
from fencepost.testing.cluster.local import free_peer_addresses, node_command

from ..waiting import eventually_async
from .support import LEDGER, fencepost

pytestmark = [pytest.mark.servers, pytest.mark.endure]

DEFINITIONS = '[raft]\nelection_timeout = "2s"\nheartbeat = "100ms"\n[outbox]\nstall_after = "3s"\n' + LEDGER
MEMBERS = ["n1", "n2", "n3", "n4", "n6"]
RAFT_ROLES = ("leader", "follower", "pre-candidate", "candidate")
APPLICATION = """
import asyncio, sys
from fencepost import Node, SqliteMachine

def note(db, context, text: str) -> None:
    db.execute("INSERT INTO notes VALUES (?)", (text,))

async def main(file):
    machine = SqliteMachine(file.replace(".toml", ".db"), schema="CREATE TABLE notes (text TEXT)", apply=note)
    async with Node(file, machine):
        await asyncio.Event().wait()

asyncio.run(main(sys.argv[-1]))
"""


class Operator:
    """Runs commands in the cluster's folder, whose client file still names the five founders."""

    def __init__(self, cluster, embedded):
        self.cluster, self.embedded = cluster, embedded

    async def run(self, line, code=0):
        ran = await fencepost(*line.split(), cwd=self.cluster.folder)
        print(f"$ fencepost {line}  # exit code {ran.code}\n{ran.stdout}{ran.stderr}")
        assert code is None or ran.code == code, ran
        return ran

    async def until(self, line, text):
        async def look():
            ran = await self.run(line, None)
            return ran if text in ran.stdout + ran.stderr else None

        return await eventually_async(look, within_s=60, what=f"{text!r} from {line}")

    async def roles(self, code=0):
        """The role of each row of ``status``, by node or else by endpoint. All four formats must agree."""
        table = (await self.run("status", code)).stdout.splitlines()
        header, *tsv = (line.split("\t") for line in (await self.run("status -o tsv", code)).stdout.splitlines())
        assert " ".join(header) == (
            "endpoint node role term leader commit applied snapshot resources pending note release data_bytes"
        )
        documents = (await self.run("status -o json", code)).document()["nodes"]
        streamed = [json.loads(line) for line in (await self.run("status -o jsonl", code)).stdout.splitlines()]
        for row, line, document, again in zip(tsv, table[1 : len(tsv) + 1], documents, streamed, strict=True):
            assert line.split()[:2] == [row[0], row[1] or "-"]
            for each in (document, again):
                assert (each["endpoint"], each["node"] or "", each["version"] or "") == (row[0], row[1], row[11])
                assert each["reachable"] == (row[2] not in ("unreachable", "left over")) == bool(each["data_bytes"])
                assert each["left_over"] == (row[2] in ("left over", "no member")) != each["member"]
            if document["reachable"]:
                assert re.search(rf" {re.escape(__version__)} +[\d.]+[KM]iB ", line)
        return {row[1] or row[0]: "up" if row[2] in RAFT_ROLES else row[2] for row in tsv}


def line_of(ran, start):
    [line] = [" ".join(each.split()) for each in ran.stdout.splitlines() if each.startswith(f"{start} ")]
    return line


async def replace_n5(operator):
    cluster, run = operator.cluster, operator.run
    peer = free_peer_addresses(["n6"])["n6"]
    await run(f"member config n6 {peer} --like n1.toml --out n6.toml")
    cluster.nodes, cluster.commands["n6"] = (*cluster.nodes, "n6"), cluster.commands["n1"]
    old, new = cluster.endpoints["n5"], cluster.endpoints.setdefault("n6", client_address(peer))
    cluster.start("n6")
    await run(f"member add n6 {peer}")
    await run("member remove n5 --yes")

    assert await operator.roles() == dict.fromkeys(MEMBERS, "up") | {"n5": "no member"}
    assert "left over: it is no longer a member" in line_of(await run("check live"), old)
    assert [line[:2] for line in (await run("node reload")).stdout.splitlines()] == MEMBERS

    cluster.kill("n5")
    assert await operator.roles() == dict.fromkeys(MEMBERS, "up") | {old: "left over"}
    status = await run("status")
    assert f"endpoints: remove {old}, which no member has; add n6 ({new})" in status.stdout
    assert "confirmed; named by 5 of 5 voters" in status.stdout
    live = await run("check live")
    assert line_of(live, old) == f"{old} warning connection refused; left over: no member has this address"
    assert line_of(live, new).startswith(f"{new} yes n6, ")
    assert re.findall(r"n\d", (await run("wait --for applied=1")).stdout) == MEMBERS
    assert (await run("cluster events")).stderr == ""
    await run("check health --strict")


async def with_dead_and_frozen(operator, dead, frozen, healthy):
    run, at = operator.run, operator.cluster.endpoints
    await run("wait --for ready")
    health = await operator.until("check health", f"{frozen} has not answered")
    assert health.code == 0
    for node in (dead, frozen):
        assert line_of(health, f"node {node}") == f"node {node} warning {node} has not answered for over 3s"
    await run("check health --strict", 8)

    roles = await operator.roles()
    assert roles == dict.fromkeys(healthy, "up") | {dead: "unreachable", frozen: "unreachable", at["n5"]: "left over"}
    live = await run("check live", 8)
    assert line_of(live, at[dead]) == f"{at[dead]} no {dead}, connection refused"
    assert line_of(live, at[frozen]).startswith(f"{at[frozen]} no {frozen}, no answer")
    assert sorted(re.findall(r"n\d", live.stderr)) == sorted([dead, frozen])
    await run(f"check live --endpoints {at[healthy[0]]}")

    members = await run("member list")
    assert re.search(r" \? over \d+ s ago$", line_of(members, dead))
    assert f"{', '.join(sorted([dead, frozen]))} do not answer: none may be lost" in members.stdout
    assert re.search(r" no heard over \d+ s ago$", line_of(await run("check lag", 8), dead))
    critical = await run(f"check quorum-critical {healthy[0]}", 8)
    assert f"do not answer the leader: {' '.join(sorted([dead, frozen]))}" in critical.stdout
    assert f"{', '.join(sorted([dead, frozen]))} could not be reached" in (await run("node reload", 3)).stderr
    events = await run("cluster events")
    assert sorted(re.findall(r"warning: (n\d) ", events.stderr)) == sorted([dead, frozen])


async def with_dead_and_wiped(operator, dead, wiped, healthy):
    run, at = operator.run, operator.cluster.endpoints
    refused = f"the leader refuses {wiped}, whose data was wiped"
    await operator.until("status", f"warning: {wiped} is excluded")
    health = await operator.until("check health", f"{wiped} has not answered")
    assert health.code == 8
    assert "a restart does not help" in line_of(health, f"node {wiped}: remedy:")
    assert "start it if it is down" in line_of(health, f"node {dead}: remedy:")
    [warning] = [line for line in (await run("status")).stderr.splitlines() if f"{wiped} has not answered" in line]
    assert "a restart does not help" in warning

    roles = await operator.roles()
    assert roles == dict.fromkeys(healthy, "up") | {dead: "unreachable", wiped: "excluded", at["n5"]: "left over"}
    assert f"warning {wiped}, follower in term 0; excluded" in line_of(await run("check live", 8), at[wiped])
    for line, code in (("member list", 0), ("check lag", 8), (f"check quorum-critical {healthy[0]}", 8)):
        assert refused in (await run(line, code)).stdout
    assert "lacks" not in line_of(await run("check lag", 8), wiped)
    assert refused in (await run(f"wait --for node={wiped}:caught-up --timeout 2s", 8)).stderr
    assert f"{wiped} is excluded" in (await run("wait --for applied=1 --timeout 2s", 8)).stderr
    if operator.embedded:
        machine = await run("machine status")
        assert {node: line_of(machine, node).split()[1] for node in MEMBERS} == {
            node: "yes" if node in healthy else "no" for node in MEMBERS
        }
        assert refused in machine.stdout
    else:
        upgrade = await run("cluster upgrade", 6)
        assert f"{dead} is not connected" in upgrade.stderr
        assert refused in upgrade.stderr


async def without_majority(operator, dead, frozen, wiped, healthy):
    run, at = operator.run, operator.cluster.endpoints
    await operator.until("status", "error NO_LEADER")
    failed = {dead: "unreachable", frozen: "unreachable", wiped: "excluded", at["n5"]: "left over"}
    assert await operator.roles(4) == dict.fromkeys(healthy, "up") | failed
    advice = (
        f"  a majority needs 3 of the 5 voters; those that are excluded do not count: {wiped}; look for a frozen "
        f"process, a stopped machine or a cut network at: {frozen}; start those that are down: {dead}. "
        "Start one with the program that embeds it, or else:  "
        f"fencepost node start --config {dead}.toml"
    )
    for line in (
        "status", "check ready", "wait --for leader --timeout 5s", "submit ledger credit {} --timeout 2s",
        *(f"{each} --timeout 2s" for each in ("check health", "member list", f"check quorum-critical {dead}")),
        f"{'machine status' if operator.embedded else 'cluster upgrade'} --timeout 2s",
    ):  # fmt: skip
        assert (await run(line, 4)).stderr.splitlines()[-1] == advice
    # The wiped node comes first, and knows only the founders.
    stale = await run(f"member list --stale -o json --endpoints {at[wiped]},{at[healthy[0]]}")
    assert [row["node"] for row in stale.document()["items"]] == MEMBERS
    await run("check live", 8)


@pytest.mark.parametrize("embedded", [False, True], ids=["standalone", "embedded"])
async def test_commands_go_by_the_members_with_one_dead_one_frozen_and_one_wiped(make_cluster, embedded):
    # The standalone cluster has a feature level to raise, and the embedded one has a machine.
    options = {"command": node_command(APPLICATION)} if embedded else {"initial_level": FLOOR_LEVEL}
    cluster = make_cluster(nodes=("n1", "n2", "n3", "n4", "n5"), tls=True, definitions=DEFINITIONS, **options)
    cluster.start()
    await cluster.all_ready(within_s=120)
    operator = Operator(cluster, embedded)
    await replace_n5(operator)
    if embedded:
        n1 = (await operator.run("status -o json")).document()["nodes"][0]
        logs = sum(file.stat().st_size for file in cluster.data_path("n1").glob("log/*") if file.suffix != ".tmp")
        assert n1["data_bytes"] >= logs + (cluster.folder / "n1.db").stat().st_size > logs

    # The dead one is the leader, so that its successor has never had an answer from it. The frozen one is no endpoint.
    await operator.run("cluster transfer-leader n1")
    cluster.kill("n1")
    await cluster.ready(besides=["n1"])
    await operator.run("cluster transfer-leader n2")
    cluster.freeze("n6")
    await with_dead_and_frozen(operator, "n1", "n6", ["n2", "n3", "n4"])

    cluster.thaw("n6")
    await operator.run("wait --for node=n6:caught-up")
    cluster.kill("n3")
    shutil.rmtree(cluster.data_path("n3"))
    for file in cluster.folder.glob("n3.db*"):
        shutil.rmtree(file) if file.is_dir() else file.unlink()
    cluster.start("n3")
    await with_dead_and_wiped(operator, "n1", "n3", ["n2", "n4", "n6"])

    cluster.freeze("n6")
    await without_majority(operator, "n1", "n6", "n3", ["n2", "n4"])
    cluster.start("n1")
    await operator.run('submit ledger credit {"cents":1} --timeout 60s')
