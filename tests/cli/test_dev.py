"""``fencepost dev``, in a process of its own."""

import json
import select
import shlex
import signal
import sqlite3
import subprocess
from contextlib import ExitStack, closing, contextmanager
from urllib.request import urlopen

import pytest

from fencepost.jepsen.rigs.nodes import LocalCluster
from fencepost.sources.agreement.cluster_ids import is_of_kept_directory
from fencepost.sources.table import Owner, SourceState, Stamp
from fencepost.testing.cluster.local import free_peer_addresses, node_command

from ..ledger import sqlite_ledger
from ..processes import started
from ..waiting import eventually
from .running import run, run_json

pytestmark = pytest.mark.slow

LEDGER = sqlite_ledger("app.db")
SOURCE = """
[sources.{name}]
kind = "sqlite"
path = "{name}.db"
"""


class Dev:
    def __init__(self, process, log):
        self.process, self.log = process, log
        self.printed = self.announcement()

    def announcement(self):
        line = self.process.stdout.readline() if select.select([self.process.stdout], [], [], 60)[0] else ""
        assert line, self.log.read_text()
        return json.loads(line)

    def submit(self, effect, cents, *flags):
        payload = json.dumps({"cents": cents})
        return run_json("submit", "ledger", effect, payload, "--endpoints", self.printed["client"], *flags)[1]["state"]

    def wait_until_it_says(self, text):
        eventually(lambda: text in self.log.read_text(), within_s=30, what=text)


@pytest.fixture
def dev(tmp_path, monkeypatch):
    (tmp_path / "tmp").mkdir()
    monkeypatch.setenv("TMPDIR", str(tmp_path / "tmp"))

    @contextmanager
    def start(*arguments):
        with ExitStack() as stack, (tmp_path / "dev.log").open("w") as log:
            address = free_peer_addresses(["n1"], reserved=stack)["n1"]
            command = [*node_command(), "dev", *arguments, "--address", address, "-o", "jsonl"]
            with started(
                command, cwd=tmp_path, stdout=subprocess.PIPE, stderr=log, text=True, ending=signal.SIGTERM
            ) as process:
                yield Dev(process, tmp_path / "dev.log")

    return start


def save(file, text):
    """Replace the file in one step, because the node would reload an empty file too."""
    draft = file.with_suffix(".draft")
    draft.write_text(text)
    draft.replace(file)


def sql(path, statement):
    with closing(sqlite3.connect(path, timeout=30)) as database, database:
        return database.execute(statement).fetchall()


@pytest.mark.servers
def test_the_built_in_sample_needs_no_file_and_leaves_no_files_behind(dev, tmp_path, monkeypatch):
    monkeypatch.setenv("FENCEPOST_NODE_DATA_DIR", str(tmp_path / "real"))
    with dev() as node:
        with urlopen(node.printed["page"]) as page:
            assert b"<html" in page.read()
        code, answer = run_json(*shlex.split(node.printed["next"][-1])[1:])
        assert (code, answer["state"]) == (0, "succeeded")
        node.process.send_signal(signal.SIGHUP)
        assert node.process.wait(30) == 0
    assert sorted(path.name for path in tmp_path.rglob("*")) == ["dev.log", "tmp"]


@pytest.mark.endure
def test_dev_creates_source_tables_and_reloads_its_definitions(dev, tmp_path):
    file = tmp_path / "app" / "definitions.toml"
    file.parent.mkdir()
    file.write_text(LEDGER + SOURCE.format(name="first"))
    enqueue = """INSERT INTO fencepost_outbox(resource, effect, payload) VALUES ('ledger', '{}', '{{"cents": {}}}')"""
    with dev("app/definitions.toml") as node:
        sql(file.parent / "first.db", enqueue.format("credit", 1))
        save(file, LEDGER + "efects.debit.sql = 'x'")
        node.wait_until_it_says("was not reloaded")
        assert node.submit("credit", 2) == "succeeded"

        debit = 'effects.debit.sql = "INSERT INTO entries(cents) VALUES (-:cents)"'
        save(file, LEDGER + debit + SOURCE.format(name="first") + SOURCE.format(name="second"))
        node.wait_until_it_says("Reloaded")
        sql(file.parent / "second.db", enqueue.format("debit", 3))
        entries = "SELECT cents FROM entries ORDER BY cents"
        eventually(lambda: sql(file.parent / "app.db", entries) == [(-3,), (1,), (2,)], within_s=30, what="entries")


@pytest.mark.endure
def test_a_second_dev_run_can_use_the_databases_of_the_first(dev, tmp_path):
    (tmp_path / "resources.toml").write_text(LEDGER + SOURCE.format(name="app"))
    for cents in (1, 2):
        with dev() as node:
            assert node.submit("credit", 7, "--id", "same") == "succeeded"
            assert node.submit("credit", cents) == "succeeded"
            node.process.kill()
    assert sql(tmp_path / "app.db", "SELECT cents FROM entries") == [(7,), (1,), (2,)]


@pytest.mark.endure
async def test_dev_leaves_the_database_of_a_real_cluster_alone(dev, tmp_path):
    async with LocalCluster(tmp_path, nodes=["n1"], definitions=LEDGER, cluster_id="real") as cluster:
        cluster.start()
        await cluster.ready()
    (tmp_path / "resources.toml").write_text(LEDGER)
    with dev() as node:
        node.wait_until_it_says("'real'")
    assert sql(tmp_path / "app.db", "SELECT cluster FROM fencepost_fence") == [("real",)]


@pytest.mark.parametrize(
    ("text", "flags", "says"),
    [
        (None, (), "cannot read"),
        (LEDGER + "efects = 1", (), "given.toml:7"),
        (LEDGER.replace("INSERT INTO", "INSERT ONTO"), (), "resources.ledger.effects.credit"),
        (LEDGER, ("--address", "0.0.0.0:7001"), "only on loopback"),
    ],
)
def test_dev_exits_with_2_on_invalid_input_and_says_why(tmp_path, text, flags, says):
    if text:
        (tmp_path / "given.toml").write_text(text)
    address = free_peer_addresses(["n1"])["n1"]
    result = run("dev", str(tmp_path / "given.toml"), "--address", address, *flags)
    assert result.exit_code == 2
    assert says in result.stderr
    assert "n1.toml" not in result.stderr


SHOP = """
from fencepost import EffectContext, Outbox

outbox = Outbox()
outbox.source("app", path="shop.db")
outbox.handlers("ledger", guarantee="keyed")

@outbox.effect(resource="ledger")
def credit(context: EffectContext, payload: dict) -> str:
    return "{version}"
"""


def result_of(node, operation_id):
    arguments = "submit", "ledger", "credit", "{}", "--id", operation_id, "--endpoints", node.printed["client"]
    return run_json(*arguments)[1]["result"]


def test_module_restarts_with_its_commands_and_outlives_a_syntax_error(dev, tmp_path):
    (tmp_path / "shop.py").write_text(SHOP.format(version="old"))
    with dev("shop:outbox") as node:
        assert result_of(node, "a") == "old"
        (tmp_path / "shop.py").write_text("def (")
        node.wait_until_it_says("starts again when the code changes")
        assert "SyntaxError" in node.log.read_text()
        (tmp_path / "shop.py").write_text(SHOP.format(version="new"))
        assert node.announcement() == node.printed
        assert (result_of(node, "a"), result_of(node, "b")) == ("old", "new")
    assert (node.process.returncode, list((tmp_path / "tmp").iterdir())) == (0, [])


@pytest.mark.parametrize("target", ["shop:outbox", "resources.toml"])
def test_overtaken_data_dir_is_refused_with_the_command_that_revives_it(dev, tmp_path, monkeypatch, target):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "shop.py").write_text(SHOP.format(version="old"))
    (tmp_path / "resources.toml").write_text(LEDGER + SOURCE.format(name="shop"))
    with dev(target, "--data-dir", "data") as node, closing(sqlite3.connect("shop.db", timeout=10)) as database:
        assert node.submit("credit", 5, "--id", "kept") == "succeeded"
        # This is what a run with a newer directory leaves.
        raised = "UPDATE fencepost_source SET incarnation = incarnation + 1000"
        database.isolation_level = None
        eventually(lambda: database.execute(raised).rowcount, within_s=30, what="the claim")
    with pytest.raises(AssertionError, match="used since"), dev(target, "--data-dir", "data"):
        pass
    step = json.loads(node.log.read_text().splitlines()[-1])["error"]["next"]
    assert run(*shlex.split(step.partition("  fencepost ")[2]), "--yes").exit_code == 0
    with dev(target, "--data-dir", "data") as node:
        where = "--endpoints", node.printed["client"]
        assert run_json("command", "show", "kept", *where)[1]["state"] == "succeeded"


@pytest.mark.parametrize("target", ["shop:outbox", "resources.toml"])
def test_throw_away_node_follows_its_like_but_not_a_kept_directory(dev, tmp_path, target):
    (tmp_path / "shop.py").write_text(SHOP.format(version="old"))
    (tmp_path / "resources.toml").write_text(LEDGER + SOURCE.format(name="shop"))
    path, claims = tmp_path / "shop.db", [[]]

    def claim():
        return sql(path, "SELECT incarnation FROM fencepost_source")

    for flags in ((), (), ("--data-dir", "data")):
        with dev(target, *flags) as node:
            if claims == [[]]:  # A thread writes stderr, so the announcement on stdout can overtake this notice.
                node.wait_until_it_says("Created the database")
            assert (f"Created the database {path}" in node.log.read_text()) == (claims == [[]])
            eventually(lambda: claim() not in claims, within_s=30, what="the claim")
            claims.append(claim())
    with pytest.raises(AssertionError, match="would lose its rows"), dev(target):
        pass
    assert claim() == claims[-1]


@pytest.mark.parametrize(("stamp", "kept"), [(Stamp(), False), (Stamp("history"), True)])
def test_claim_of_an_earlier_release_is_of_a_kept_directory_once_it_has_a_stamp(stamp, kept):
    assert is_of_kept_directory(SourceState(owner=Owner("dev", 1_790_000_000_123, 1), stamp=stamp)) == kept


DELIVERING = """
from fencepost import EffectContext, Outbox, Record

outbox = Outbox()
outbox.handlers("mail", guarantee="keyed")

@outbox.effect(resource="mail")
def tell(context: EffectContext, record: Record[dict]) -> None: ...

outbox.deliver(tell)
"""
DELIVERY = 'effects.note.sql = "SELECT :key"\n[deliveries.tell]\nresource = "ledger"\neffect = "note"\n'


@pytest.mark.endure
@pytest.mark.parametrize(
    ("target", "file", "text", "without"),
    [
        ("resources.toml", "resources.toml", LEDGER + DELIVERY, LEDGER),
        ("shop:outbox", "shop.py", DELIVERING, DELIVERING.removesuffix("outbox.deliver(tell)\n")),
    ],
    ids=["file", "module"],
)
def test_dev_runs_a_log_for_deliveries_and_keeps_it_without_them(dev, tmp_path, target, file, text, without):
    (tmp_path / file).write_text(text)
    with dev(target, "--data-dir", "kept") as node:
        assert run(*shlex.split(node.printed["next"][-1])[1:]).stdout == "1\n"

        def progress():
            items = run_json("delivery", "list", "--endpoints", node.printed["client"])[1]["items"]
            return [(each["name"], each["offset"], each["lag"]) for each in items]

        eventually(lambda: progress() == [("tell", 1, 0)], within_s=30, what="the delivery")
    (tmp_path / file).write_text(without)
    with dev(target, "--data-dir", "kept") as node:
        assert run(*shlex.split(node.printed["next"][-1])[1:]).stdout == "2\n"


@pytest.mark.endure
def test_dev_says_that_the_first_delivery_needs_a_restart_unless_it_has_a_log(dev, tmp_path):
    for flags, said in (((), "deliveries need a log"), (["--log"], "Reloaded")):
        (tmp_path / "resources.toml").write_text(LEDGER)
        with dev(*flags) as node:
            save(tmp_path / "resources.toml", LEDGER + DELIVERY)
            node.wait_until_it_says(said)
