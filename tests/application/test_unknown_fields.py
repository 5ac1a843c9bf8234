"""A command with a field that its handler's type lacks waits for a newer handler."""

import json
import shlex
import sqlite3
import threading
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass
from datetime import date
from decimal import Decimal
from functools import partial
from wsgiref.simple_server import WSGIRequestHandler, make_server

import pytest

from fencepost import Command, EffectContext, Ending, Node, Outbox, Retry, SyncClient, Wait, Worker
from fencepost.outbox.dispatch.choosing.unknown_fields import RELEASED_AT_ONCE
from fencepost.server.config.cluster_files import client_address
from fencepost.testing.cluster.local import free_peer_addresses

from .. import waiting
from ..cli.nodes import Cluster
from ..cli.running import run

pytestmark = pytest.mark.slow
eventually = partial(waiting.eventually, within_s=30, what="the expected outcome")
SERVICE = """
[resources.cards]
kind = "service"
guarantee = "keyed"
url = "http://127.0.0.1:{port}/"
max_attempts = 1
backoff_max = "200ms"
effects.charge = {{}}
"""


@dataclass(frozen=True)
class Old:
    amount: int


@dataclass(frozen=True)
class New:
    amount: int
    currency: str = "USD"


@dataclass(frozen=True)
class Priced:
    amount: Decimal
    version: str


@dataclass(frozen=True)
class Counted:
    cents: int
    rate: float
    urgent: bool
    code: str
    due: date | None
    tip: int | None


@dataclass(frozen=True)
class Brief:
    command_id: str


class Quiet(WSGIRequestHandler):
    def log_message(self, *_):
        pass


class Shop:
    """Runs the handler of ``cards.charge`` in a node, in a database's transaction or in a worker."""

    def __init__(self, folder, place, stack):
        self.folder, self.place, self.charged, self.endings = folder, place, {}, {}
        self.running = stack.enter_context(ExitStack())
        if place == "worker":
            server = stack.enter_context(make_server("127.0.0.1", 0, lambda *r: self.app(*r), handler_class=Quiet))
            threading.Thread(target=server.serve_forever, args=(0.01,)).start()
            stack.callback(server.shutdown)
            self.start_cluster = lambda: Cluster(folder, definitions=SERVICE.format(port=server.server_port))
            self.stack, self.endpoint = stack, ""
        else:
            self.address = free_peer_addresses(["a"], reserved=stack)["a"]
            self.endpoint = client_address(self.address)

    def deploy(self, payload, ending=None, **options):
        outbox, once = Outbox(), Retry(max_attempts=1)
        if self.place == "database":
            outbox.database("cards", connect=lambda: sqlite3.connect(self.folder / "cards.db"), retry=once)
        else:
            outbox.handlers("cards", guarantee="keyed", retry=once)
        if ending:
            options["on_end"] = outbox.effect("note", resource="cards", payload=ending)(self.note)
        outbox.effect("charge", resource="cards", payload=payload, **options)(self.charge)
        if self.place == "worker":
            self.app = self.running.enter_context(closing(Worker(outbox, allow_unsigned=True))).wsgi()
            self.endpoint = self.endpoint or self.stack.enter_context(self.start_cluster()).endpoints
        else:
            self.running.close()
            self.running.enter_context(Node.single(self.folder / "a", outbox=outbox, address=self.address, http=False))
        assert self.cli("wait --for ready").exit_code == 0

    def charge(self, context: EffectContext, request, *_):
        self.charged[context.operation_id] = request, dict(context.metadata)
        return {"receipt": 1, "amount": 2}

    def note(self, context: EffectContext, ending, *_):
        self.endings[ending.command_id] = ending

    def cli(self, line):
        return run(*shlex.split(line), "--endpoints", self.endpoint)

    @contextmanager
    def submitting(self):
        with SyncClient([self.endpoint]) as client:
            yield lambda name, lane="", wait=Wait.COMMITTED, **payload: client.submit(
                Command(name, "cards", "charge", lane, {"amount": 5000, **payload}), wait=wait
            )

    def findings(self):
        found = json.JSONDecoder().raw_decode(self.cli("check health -o json").stdout)[0]["findings"]
        return [(each["cause"], each["message"]) for each in found if each["severity"] != "notice"]

    def bulk(self, name, text, options=""):
        (self.folder / name).write_text(text)
        line = f"submit cards charge --bulk @{self.folder / name} {options}"
        return self.cli(f"{line} --dry-run"), self.cli(line)


@pytest.fixture
def shop(request, tmp_path):
    with ExitStack() as stack:
        yield Shop(tmp_path, getattr(request, "param", "node"), stack)


def waits(count, field="currency", effect="charge"):
    subject = f"{count} command{'s' * (count > 1)} of the effect {effect!r}"
    return [("unknown-field", f"{subject} must wait, because the handler's type has no field {field!r}")]


@pytest.mark.parametrize("shop", ["node", "database", "worker"], indirect=True)
def test_commands_wait_for_the_new_handler_and_hold_up_only_their_lanes(shop):
    shop.deploy(Old)
    count = RELEASED_AT_ONCE + 9
    with shop.submitting() as submit:
        for number in range(count):
            submit(f"yen-{number}", "ada" * (number == 9), currency="JPY")
        submit("behind", "ada")
        eventually(lambda: shop.findings()[:1] == waits(count))
        assert submit("plain", wait=Wait.DONE).state == "succeeded"
    assert {cause for cause, _ in shop.findings()} == {"unknown-field", "blocked-lane"}
    assert "JPY" not in str(shop.findings())
    assert "it waits for a newer handler" in shop.cli("command show yen-9").stdout
    # The first is the scout at a worker.
    for words in ("cancel yen-0", "cancel yen-20", "retry yen-9", "retry yen-30"):
        eventually(lambda: shop.cli(f"command {words}").exit_code == 0)  # noqa: B023 - it is called here
    eventually(lambda: shop.findings()[:1] == waits(count - 2))
    assert json.loads(shop.cli("command show yen-70 -o json").stdout)["attempt"] <= 1 + (shop.place == "worker")
    assert list(shop.charged) == ["plain"]
    shop.deploy(New)
    eventually(lambda: len(shop.charged) == count)
    assert {request for name, (request, _) in shop.charged.items() if "yen" in name} == {New(5000, "JPY")}
    assert list(shop.charged).index("yen-9") < list(shop.charged).index("behind")
    eventually(lambda: shop.findings() == [])


def test_effect_that_ignores_extra_fields_runs_and_so_does_its_follow_up(shop):
    shop.deploy(Old, Ending[Old, Old], ignore_extra_fields=True)
    with shop.submitting() as submit:
        submit("a", currency="JPY")
    assert eventually(lambda: shop.endings.get("a")).request == Old(5000)


@pytest.mark.parametrize("ending", [Brief, Ending, Ending[New, Old], Ending[Old, Old]])
def test_follow_up_waits_only_for_a_field_of_its_request(shop, ending):
    shop.deploy(New, ending)
    with shop.submitting() as submit:
        submit("a", currency="JPY")
    if ending == Ending[Old, Old]:
        eventually(lambda: shop.findings() == waits(1, "request.currency", "note"))
        shop.deploy(New, Ending[New, Old])
    eventually(lambda: "a" in shop.endings)


@pytest.mark.parametrize("shop", ["node", "worker"], indirect=True)
def test_bulk_run_stops_before_its_first_row_and_its_own_columns_do_not_count(shop):
    shop.deploy(Old, Ending[Old, Old] if shop.place == "node" else None)
    options = "--id-field ref --id-prefix p- --lane-field who --metadata-field note"
    line = '{"ref": "%s", "who": "ada", "note": "n", "amount": 5%s}\n'
    yen = ', "currency": "JPY"'
    for name, text in (("a.csv", "ref,who,note,amount,currency\na,ada,n,5,JPY\n"), ("a.jsonl", line % ("a", yen))):
        for ran in shop.bulk(name, text + line % ("b", "") * name.endswith("l"), options):
            assert ran.exit_code == 2
            assert "the handler's type has no field 'currency'; remove" in ran.stderr
    assert json.loads(shop.cli("command list -o json").stdout)["items"] == []
    for ran in shop.bulk("b.jsonl", line % ("a", "") + line % ("b", yen) + line % ("c", ""), options):
        assert (ran.exit_code, "line 2" in ran.stderr, "line 3" in ran.stderr) == (2, True, False)
    assert shop.charged == dict.fromkeys(("p-a", "p-c"), (Old(5), {"note": "n"}))
    eventually(lambda: shop.place == "worker" or len(shop.endings) == 2)


@pytest.mark.parametrize("shop", ["node", "database", "worker"], indirect=True)
def test_bulk_run_reads_its_columns_by_the_types_of_the_handler(shop):
    shop.deploy(Priced)
    assert [ran.exit_code for ran in shop.bulk("a.csv", "id;amount;version\na;1.250,00;1.250\n")] == [0, 0]
    assert shop.charged["a"][0] == Priced(Decimal(1250), "1.250")


@pytest.mark.parametrize("shop", ["node", "database", "worker"], indirect=True)
def test_cells_reach_a_dataclass_as_numbers_and_truth_values(shop):
    shop.deploy(Counted)
    rows = "id;cents;rate;urgent;code;due;tip\na;1.250,00;0,25;TRUE;007;;\nb;-9007199254740993;3;false;;25.03.2027;5\n"
    assert [ran.exit_code for ran in shop.bulk("a.csv", rows)] == [0, 0]
    assert {name: request for name, (request, _) in shop.charged.items()} == {
        "a": Counted(1250, 0.25, True, "007", None, None),
        "b": Counted(-9007199254740993, 3.0, False, "", date(2027, 3, 25), 5),
    }


def test_text_that_is_no_plain_whole_number_does_not_reach_an_int(shop):
    shop.deploy(Old)
    with SyncClient([shop.endpoint]) as client:
        for number, text in enumerate(("12.5", "1e3", "", " 5", "nan", "1_000", "\u0665")):
            assert client.submit(Command(f"a{number}", "cards", "charge", payload={"amount": text})).state == "dead"
    assert shop.charged == {}


def test_bulk_run_replays_rows_that_the_cluster_has_although_the_type_has_lost_a_field(shop):
    for payload in (New, Old):
        shop.deploy(payload)
        assert [ran.exit_code for ran in shop.bulk("a.jsonl", '{"id": "a", "amount": 5, "currency": "JPY"}')] == [0, 0]
