"""What all CLI commands share: help, settings, errors, output and start-up."""

import json
import re
import shlex
import signal
import sys
import time
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import click
import pytest

import fencepost
from fencepost import Command
from fencepost.base.errors import FencepostError
from fencepost.cli.app import FencepostCommand, FencepostGroup
from fencepost.cli.explanations import EXPLANATIONS
from fencepost.cli.main import EAGER
from fencepost.cli.output import Renderer
from fencepost.cli.root import fencepost as root
from fencepost.jepsen.crashes.real import live_on
from fencepost.server.config.settings import NodeConfiguration
from fencepost.server.proxy.settings import ProxySettings

from ..processes import run_process
from ..server.config_helpers import GOOD, LEDGER
from ..transport.certificates import Pki
from . import nodes
from .directories import make_backup, make_directory
from .drills import drill_cluster, held_cluster
from .main_helpers import examples_of
from .nodes import CLUSTER, THREE, Cluster, unused_address
from .running import PROGRAM, SOURCES, environment, error_of, run, run_json, start


def every_command() -> Iterator[tuple[tuple[str, ...], click.Command]]:
    """Every command and group except the demo, which has its own tests."""

    def walk(path: tuple[str, ...], found: click.Command) -> Iterator[tuple[tuple[str, ...], click.Command]]:
        yield path, found
        if isinstance(found, FencepostGroup):
            context = click.Context(found)
            for name in found.list_commands(context):
                inner = found.get_command(context, name)
                assert inner is not None
                if name != "demo":
                    yield from walk((*path, name), inner)

    return walk((), root)


COMMANDS = [pytest.param(path, id=" ".join(path) or "fencepost") for path, _ in every_command()]
SPECIFIED = {
    "cluster init", "cluster transfer-leader", "cluster step-down", "node start", "node check-config", "member list",
    "member config", "member add", "member promote", "member remove", "status", "submit", "command list",
    "command show", "command watch", "command cancel", "command redrive", "command resolve", "command discard",
    "command dismiss",
    "resource list", "resource fences", "resource claim", "resource mode", "proxy", "worker", "wait",
    "node init", "check live", "check ready", "check lag", "check fences", "check quorum-critical", "cluster events",
    "jepsen check", "jepsen replay", "jepsen run",
    "cluster recover", "log tail", "log get", "log verify", "snapshot save", "snapshot inspect", "snapshot restore",
    "cert init", "cert issue", "cert renew", "cert show", "cert revoke", "token create", "token list",
    "token revoke",
    "cluster upgrade", "cluster accept", "cluster losses", "cluster redo", "source init", "dev", "definitions",
    "debug storage-workload", "debug storage-recover",
    "command retry", "resource pause", "resource resume", "check health", "node reload",
    "explain", "completion", "resource release", "cluster allow", "cluster release",
    "machine status", "machine dismiss", "machine upgrade", "machine keep", "machine import", "machine export",
    "machine shrink",
    "lead", "lock", "scope list", "scope show", "scope watch", "scope resign", "scope script",
    "record append", "record read", "record follow", "record info", "record truncate",
    "cursor list", "cursor set", "cursor confirm", "cursor delete",
    "delivery list", "delivery rebuild", "delivery skip", "delivery confirm", "delivery delete",
}  # fmt: skip


def test_the_help_groups_all_commands_by_task_with_the_maintainers_tools_last() -> None:
    text = run("--help").stdout
    listed = text[text.index("Commands:") : text.index("Options:")].splitlines()
    names = [line.split()[0] for line in listed if line.startswith("  ") and not line.isupper()]
    assert listed[2] == "  DEVELOP AN APPLICATION"
    assert sorted(names) == sorted(root.lazy), "each once, on one line"
    assert (names[0], names[-2:]) == ("demo", ["jepsen", "debug"])


def test_the_expected_commands_exist() -> None:
    assert {" ".join(path) for path, found in every_command() if not isinstance(found, FencepostGroup)} == SPECIFIED


@pytest.fixture
def scratch(path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """A working folder with the files that the help examples refer to."""
    (tmp_path / "n1.toml").write_text(GOOD + LEDGER)
    if "source" in path:
        (tmp_path / "n1.toml").write_text(f'{GOOD}{LEDGER}\n[sources.shop]\nkind = "sqlite"\npath = "shop.db"\n')
        (tmp_path / "shop.db").touch()
    if "debug" in path:
        with (tmp_path / "cut-off.acks").open("w") as acks:
            live_on(tmp_path / "cut-off", 7, 5, lambda line: print(line, file=acks), threaded=False)
    (tmp_path / "resources.toml").write_text(LEDGER)
    (tmp_path / "proxy.toml").write_text(
        '[proxy]\nlisten = "127.0.0.1:7301"\nupstream = "http://127.0.0.1:9"\nfence = "f.db"\ncluster = "shop"\n'
    )
    delivery = {"delivery": "d-1", "payload": {"repository": {"full_name": "a/b"}}}
    (tmp_path / "webhooks.jsonl").write_text(json.dumps(delivery) + "\n")
    read = {"process": 1, "op": "read", "key": "a", "out": None, "invoke": 1, "return": 2}
    if {"cluster", "log", "snapshot"} & set(path):
        make_backup(tmp_path / "backup.snapshot", make_directory(tmp_path / "n1"))
    for history in ("history.jsonl", "ledger.jsonl"):
        (tmp_path / history).write_text(json.dumps(read) + "\n")
    if "cert" in path:
        pki = Pki(tmp_path / "tls")
        pki.issue("n1")
        pki.issue("admin", "operate")
    monkeypatch.chdir(tmp_path)
    return tmp_path


DELIVERIES = """
[resources.deliveries]
kind = "sqlite"
path = "deliveries.db"
schema = "CREATE TABLE IF NOT EXISTS deliveries(id)"
effects.store.sql = "INSERT INTO deliveries VALUES (:delivery)"
"""
ORDER_STATES = {
    "retry": "retry-wait",
    "cancel": "committed",
    "redrive": "dead",
    "resolve": "in-doubt",
    "discard": "dead",
}
"""For each operator request, the state that the command order-1001 must be in for the help examples to work."""


@pytest.fixture(scope="module")
def shop(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """A cluster shared by the help examples that change neither the members nor the state of order-1001."""
    with Cluster(tmp_path_factory.mktemp("shop"), THREE, definitions=nodes.LEDGER + DELIVERIES) as cluster:
        cluster.client.submit(Command("order-1001", "ledger", "credit", "alice", {"account": "alice", "cents": 250}))
        yield cluster


@contextmanager
def cluster_for(arguments: list[str], shop: Cluster, folder: Path) -> Iterator[Cluster]:
    """A cluster in the state that an example presumes."""
    group, verb = [*arguments, ""][:2]
    if (group, verb) == ("cluster", "release"):
        with held_cluster(folder) as cluster:
            yield cluster
    elif "--dry-run" in arguments:
        yield shop
    elif group == "command" and verb in ORDER_STATES:
        with Cluster(folder, handlers=True) as cluster:
            cluster.add(ORDER_STATES[verb], "order-1001")
            yield cluster
    elif verb == "pause":
        with Cluster(folder) as cluster:
            yield cluster
    elif verb == "allow":
        with drill_cluster(folder) as cluster:
            yield cluster
    elif verb == "step-down":
        with Cluster(folder, definitions="", election_timeout="150ms") as cluster:
            yield cluster
    elif verb in ("transfer-leader", "remove"):
        with Cluster(folder, ("n1", "n2"), leader="n1", definitions="") as cluster:
            yield cluster
    elif verb in ("add", "promote"):
        with Cluster(folder, spare=(node := arguments[2],), definitions="") as cluster:
            cluster.start(node)
            if verb == "promote":
                cluster.call("member.add", node=node, address=cluster.peers[node], learner=True)
            yield cluster
    elif group == "token":
        with Cluster(folder, definitions="") as cluster:
            if verb == "revoke":
                run("token", "create", arguments[2], "--role", "read", "--endpoints", cluster.endpoints)
            yield cluster
    else:
        yield shop


SIMULATING = {"jepsen", "jepsen run", "jepsen replay", "debug storage-workload"}


@pytest.mark.slow
@pytest.mark.parametrize(
    "path",
    [
        each._replace(marks=[pytest.mark.endure]) if each.id in SIMULATING else each
        for each in COMMANDS
        # test_leading.py, test_machine.py, test_records.py and test_deliveries.py execute these on real nodes.
        if each.id.split()[0] not in ("lead", "lock", "scope", "machine", "record", "cursor", "delivery")
    ],
)
def test_help_opens_with_two_examples_that_work(
    path: tuple[str, ...], scratch: Path, shop: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    started: list[NodeConfiguration | ProxySettings] = []

    async def run_node(configuration: NodeConfiguration, **options: object) -> int:
        started.append(configuration)
        return 0

    async def run_proxy(settings: ProxySettings, environment: Mapping[str, str], patience: object) -> int:
        started.append(settings)
        return 0

    monkeypatch.setattr("fencepost.cli.commands.processes.node.run_node", run_node)
    monkeypatch.setattr("fencepost.cli.commands.processes.proxy.run_proxy", run_proxy)
    if path == ("worker",):
        monkeypatch.setattr("fencepost.cli.commands.processes.worker.load_outbox", lambda target: target)
        monkeypatch.setattr(
            "fencepost.cli.commands.processes.worker.run_worker", lambda outbox, *_, **__: run_node(outbox)
        )
    if path == ("definitions",):
        outbox = fencepost.Outbox()
        outbox.handlers("shop", guarantee="keyed")
        outbox.effect("charge", resource="shop", payload=dict)(lambda context, order: None)
        monkeypatch.setattr("fencepost.cli.commands.processes.definitions.load_outbox", lambda target, **_: outbox)
    examples = examples_of(path)
    assert len(examples) == 2
    for number, example in enumerate(examples):
        program, *arguments = shlex.split(example)
        assert program == "fencepost"
        assert tuple(arguments[: len(path)]) == path
        with cluster_for(arguments, shop, scratch / f"nodes-{number}") as cluster:
            endpoints = json.dumps(cluster.endpoints.split(","))
            (scratch / "fencepost.toml").write_text(f'[client]\nendpoints = {endpoints}\ncluster_id = "{CLUSTER}"\n')
            if arguments[:2] == ["member", "add"]:
                arguments[3] = cluster.peers[arguments[2]]
            result = run(*arguments)
        assert result.exit_code == 0, f"{example}\n{result.stdout}{result.stderr}"
        assert result.stdout or started


@pytest.mark.parametrize("path", COMMANDS)
def test_every_command_takes_the_global_options_and_documents_its_own(path: tuple[str, ...]) -> None:
    found = dict(every_command())[path]
    assert isinstance(found, FencepostCommand | FencepostGroup)
    names = {name for param in found.params for name in param.opts}
    assert {"--endpoints", "--context", "--timeout", "--output", "-o", "--time", "--color", "-q", "-v"} <= names
    assert found.help
    for param in found.params:
        if isinstance(param, click.Option):
            assert param.help, param.name


@pytest.mark.parametrize("path", COMMANDS)
def test_a_group_without_a_command_shows_its_help(path: tuple[str, ...]) -> None:
    found = dict(every_command())[path]
    if not isinstance(found, FencepostGroup):
        return
    result = run(*path)
    assert (result.exit_code, result.stdout) == (2, "")
    assert result.stderr.startswith("Examples:\n")
    for name in found.lazy:
        assert re.search(rf"\n  {name} +{re.escape(found.summary(name))}\n", result.stderr), "a summary has one line"


def test_commands_reach_the_nodes_only_through_typed_requests() -> None:
    """Typed requests let the type checker catch a command that reads a nonexistent field of a reply."""
    untyped = re.compile(r"(?<!subprocess)\.call(_all)?\(|idempotent=")
    sources = list((SOURCES / "fencepost" / "cli").resolve().rglob("*.py"))
    assert len(sources) > 50
    assert [path.name for path in sources if untyped.search(path.read_text())] == []


# -- errors -----------------------------------------------------------------------------------------


def test_usage_errors_say_what_is_wrong_and_that_nothing_was_sent() -> None:
    for arguments, says in (
        (("stauts",), "error USAGE: no command 'stauts'; did you mean 'status'?; nothing was sent"),
        (("cancel", "order-1"), "error USAGE: no command 'cancel'; did you mean 'command cancel'?; nothing was sent"),
        (("revoke",), "error USAGE: no command 'revoke'; did you mean 'cert revoke' or 'token revoke'?; nothing"),
        (("command", "lst"), "error USAGE: no command 'lst'; did you mean 'list'?; nothing was sent"),
        (("status", "--wach"), "error USAGE: No such option"),
        (("submit", "ledger"), "error USAGE: Missing argument 'EFFECT'; nothing was sent"),
        (("status", "-o", "yaml"), "error CONFIG_INVALID: invalid settings; nothing was sent"),
    ):
        result = run(*arguments)
        assert result.exit_code == 2
        assert result.stderr.startswith(says), result.stderr
        assert result.stdout == ""


@pytest.mark.parametrize("flags", [("-o", "json"), ("-ojson",), ("--output=json",), ("--output", "jsonl")])
def test_errors_are_json_with_json_output(flags: tuple[str, ...]) -> None:
    for arguments in ((*flags, "stauts"), ("explain", "NOPE", *flags), ("status", "--endpoints", "x", *flags)):
        result = run(*arguments)
        document = json.loads(result.stderr)
        assert (document["apiVersion"], document["kind"]) == ("fencepost/v1", "Error")
        assert document["error"]["exit_code"] == result.exit_code
        assert document["error"].pop("explain") == f"fencepost explain {document['error']['code']}"
        assert set(document["error"]) == {"code", "message", "outcome", "tried", "next", "committed", "exit_code"}
    assert run("stauts", FENCEPOST_OUTPUT="json").stderr.startswith("{")


def test_the_error_is_printed_as_documented() -> None:
    address = unused_address()
    result = run("submit", "ledger", "credit", "--endpoints", address, "--timeout", "200ms", "-q")
    first, tried, see, following = result.stderr.splitlines()
    assert see == "  see: fencepost explain NO_ENDPOINT"
    assert re.fullmatch(r"error NO_ENDPOINT: .*nothing was committed; safe to retry", first)
    assert tried.startswith(f"  {address}  connection refused")
    assert following == "  1 of 1 endpoints do not answer. Start a node, or the application that runs it"


def test_a_future_time_is_not_shown_as_past():
    day_ns = 86_400 * 10**9
    assert [Renderer().time(time.time_ns() + days * day_ns) for days in (-5, 5)] == ["5 d ago", "in 5 d"]


def test_an_error_says_which_setting_supplied_the_endpoint() -> None:
    result = run("status", "--timeout", "200ms", FENCEPOST_ENDPOINTS=unused_address())
    assert "\n  (endpoints from environment FENCEPOST_ENDPOINTS; --endpoints names others)\n" in result.stderr


@pytest.mark.slow
def test_a_new_cluster_names_the_voter_that_its_first_election_waits_for(tmp_path, monkeypatch) -> None:
    monkeypatch.chdir(tmp_path)
    with Cluster(tmp_path, ("n1", "n2", "n3"), leader="", down=["n3"], election_timeout="500ms", is_new=True) as new:
        for command in (("submit", "ledger", "credit"), ("status",)):
            result = run(*command, "--endpoints", new.endpoints, "--timeout", "1s")
            assert result.exit_code == 4
            assert "first election needs every voter, and waits for n3;" in result.stderr
            assert result.stderr.endswith("fencepost node start --config n3.toml\n")
        assert "first election waits for n3" in result.stdout
        new.start("n3")
        assert run("wait", "--for", "ready", "--endpoints", new.endpoints).exit_code == 0


@pytest.mark.slow
def test_a_missing_majority_names_the_node_to_start(
    minority: Cluster, leaderless: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(minority.folder)
    for command in (("submit", "ledger", "credit"), ("status",)):
        result = run(*command, "--endpoints", minority.endpoints, "--timeout", "300ms")
        assert result.exit_code == 4
        assert result.stderr.splitlines()[-1] == (
            "  a majority needs 2 of the 3 voters; start those that are down: n2, n3. "
            "Start one with the program that embeds it, or else:  fencepost node start --config n2.toml"
        )
    # A majority is running here, so the error must not blame a missing majority.
    result = run("submit", "ledger", "credit", "--endpoints", leaderless.endpoints, "--timeout", "300ms")
    assert "Start one" not in result.stderr


def test_output_to_a_pipe_is_coloured_only_on_request() -> None:
    assert "\x1b[" not in run("explain", "NOPE").stderr
    assert run("explain", "NOPE", "--color", "always").stderr.startswith("\x1b[1;31merror NOT_FOUND\x1b[0m: ")
    assert run("explain", "--color", "always").stdout.startswith("\x1b[1mCODE")
    assert "\x1b[" not in run("explain").stdout


def test_an_internal_error_exits_with_1(monkeypatch: pytest.MonkeyPatch) -> None:
    def broken(_: str) -> None:
        raise ZeroDivisionError("oops")

    monkeypatch.setattr("fencepost.cli.commands.tools.explain.describe", broken)
    result = run("explain", "BUSY", "-o", "json")
    assert result.exit_code == 1
    error = error_of(result)
    assert (error["code"], error["message"], error["committed"]) == ("INTERNAL", "ZeroDivisionError: oops", "unknown")
    assert "Traceback" in run("explain", "BUSY", "-v").stderr


# -- explain, completion, start-up ------------------------------------------------------------------


def every_error() -> Iterator[type[FencepostError]]:
    """Every error class of the package and its subpackages."""
    for module in ("outbox.handlers", "client.api", "transport.peers.network", "storage.log.store"):
        __import__(f"fencepost.{module}")
    stack: list[type[FencepostError]] = [FencepostError]
    while stack:
        kind = stack.pop()
        yield kind
        stack += [each for each in kind.__subclasses__() if each.__module__.startswith("fencepost.")]


def test_every_error_code_is_explained() -> None:
    codes = {kind.code for kind in every_error()}
    assert codes == set(EXPLANATIONS)
    for code in codes:
        exit_code, body = run_json("explain", code)
        assert exit_code == 0
        assert len(body["text"].split()) > 12
        kind = next(kind for kind in every_error() if kind.code == code)
        assert (body["outcome"], body["exit_code"]) == (kind.outcome.value, kind.exit_code)


@pytest.mark.parametrize("shell", ["bash", "zsh", "fish"])
def test_a_completion_script_is_printed_for_each_supported_shell(shell: str) -> None:
    result = run("completion", shell)
    assert (result.exit_code, "_FENCEPOST_COMPLETE" in result.stdout) == (0, True)
    assert run("completion", "tcsh").exit_code == 2


def completions(line: str, **variables: str) -> list[str]:
    words = f"fencepost {line}"
    shell = {"_FENCEPOST_COMPLETE": "bash_complete", "COMP_WORDS": words, "COMP_CWORD": str(words.count(" "))}
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("fencepost.cli.commands.completers.TIMEOUT_S", 60)
        result = run(**shell, **variables)
    assert (result.exit_code, result.stderr) == (0, "")
    return [each.removeprefix("plain,") for each in result.stdout.split()]


@pytest.mark.parametrize(
    ("line", "offered"),
    [
        ("command ", "list show watch cancel retry redrive resolve discard dismiss"),
        ("submit ", "deliveries ledger"),
        ("submit l", "ledger"),
        ("submit ledger ", "credit debit"),
        ("command list --since 1x --resource d", "deliveries"),
        ("command list --effect ", "credit debit store"),
        ("command redrive --resource deliveries --effect ", "store"),
        ("resource mode l", "ledger"),
        ("resource claim l", "ledger"),
        ("member remove ", "n1 n2 n3"),
        ("member promote ", ""),
        ("cluster transfer-leader n", "n1 n2 n3"),
        ("check quorum-critical n3", "n3"),
        ("explain outcome", "OUTCOME_UNKNOWN"),
    ],
)
def test_shell_completion_suggests_the_expected_words(shop: Cluster, line: str, offered: str) -> None:
    assert completions(line, FENCEPOST_ENDPOINTS=shop.endpoints) == offered.split()


def test_completion_uses_the_flags_and_is_silent_without_a_cluster(shop: Cluster) -> None:
    nowhere = {"FENCEPOST_ENDPOINTS": unused_address()}
    assert completions(f"--endpoints {shop.endpoints} submit l", **nowhere) == ["ledger"]
    assert completions(f"submit --endpoints {shop.endpoints} l", **nowhere) == ["ledger"]
    assert completions("submit l", **nowhere) == completions("submit l", FENCEPOST_ENDPOINTS="invalid") == []


def test_a_cli_command_imports_only_the_modules_that_it_needs() -> None:
    script = (
        "import sys; from fencepost.cli.root import fencepost; "
        "fencepost.main(['completion', 'fish'], standalone_mode=False); "
        "heavy = ('rich', 'uvloop', 'fencepost.client.api', 'fencepost.storage'); "
        "print([name for name in heavy if name in sys.modules])"
    )
    found = run_process([sys.executable, "-c", script], env=environment())
    assert found.stdout.splitlines()[-1] == "[]"


def test_submit_starts_without_the_slow_imports(shop: Cluster) -> None:
    """Each of these imports would add several milliseconds to every submission."""
    program = [sys.executable, "-X", "importtime", *PROGRAM[1:]]
    words = ("submit", "ledger", "credit", "{}", "--wait", "committed", "--endpoints", shop.endpoints)
    done = run_process([*program, *words], env=environment())
    loaded = {line.rpartition("|")[2].strip() for line in done.stderr.splitlines()}
    assert "fencepost.client.api" in loaded
    libraries = r"structlog|rich|uvloop|cryptography|sqlite3|csv|difflib|importlib\.metadata"
    parts = r"storage|jepsen|cli\.bulk|raft\.(node|effects|core\.events|outbox\.machine)|transport\.client\.session"
    assert [name for name in loaded if re.match(rf"({libraries}|fencepost\.({parts}))\b", name)] == []


def state_at_exit(expression: str, *words: str) -> Any:
    """The value of an expression at the end of a run of the program."""
    script = (
        "import atexit, json, sys; from fencepost.cli.main import main; "
        f"atexit.register(lambda: print(json.dumps({expression}))); main()"
    )
    return json.loads(run_process([sys.executable, "-c", script, *words], env=environment()).stdout.splitlines()[-1])


@pytest.mark.slow
@pytest.mark.parametrize(
    ("words", "used", "unused"),
    [
        ("--help", "click.core", "asyncio msgspec"),
        ("submit ledger credit {} --wait committed", "fencepost.client.api", "gzip fencepost.transport.tls.contexts"),
        ("status", "fencepost.api.status", "fencepost.outbox.health.facts fencepost.outbox.state.codec"),
    ],
)
def test_a_short_run_loads_only_what_it_uses(shop: Cluster, words: str, used: str, unused: str) -> None:
    loaded = set(state_at_exit("list(sys.modules)", *words.split(), "--endpoints", shop.endpoints))
    assert loaded & {used, *unused.split()} == {used}


@pytest.mark.slow
def test_a_short_run_knows_the_errors_that_a_client_knows(shop: Cluster) -> None:
    codes = "sorted(sys.modules['fencepost.base.errors'].all_errors())"
    words = ("resource", "list", "--endpoints", shop.endpoints)
    # The context's name is never read, but it is a word that makes the imports eager.
    assert state_at_exit(codes, *words) == state_at_exit(codes, "--context", "node", *words, "--context", "")


@pytest.mark.slow
def test_a_command_that_keeps_running_leaves_no_import_for_later() -> None:
    lasting = [name for name, where in root.lazy.items() if isinstance(where, tuple) and "processes." in where[0]]
    assert {*lasting, "node", "lead", "lock"} <= EAGER
    assert state_at_exit("sys.get_lazy_imports()", "--context", "status", "node", "start", "--help") == "normal"


def test_listing_or_completing_commands_imports_none_of_them() -> None:
    script = """
import os, sys
from fencepost.cli.root import fencepost
for group in sys.argv[1:]:
    for last in (["--help"], [], ["stauts"]):
        fencepost.main([*group.split(), *last], standalone_mode=False)
    os.environ.update(_FENCEPOST_COMPLETE="zsh_complete", COMP_WORDS=f"fencepost {group}", COMP_CWORD="9")
    try:
        fencepost.main([])
    except SystemExit:
        del os.environ["_FENCEPOST_COMPLETE"]
print([name for name in sys.modules if name.startswith(("fencepost.cli.commands", "rich"))])
"""
    groups = [" ".join(path) for path, found in every_command() if isinstance(found, FencepostGroup)]
    program = [sys.executable, "-c", script, *groups]
    found = run_process(program, env=environment())
    assert "plain\nstart\nRun one node until SIGINT or SIGTERM.\n" in found.stdout
    assert found.stdout.splitlines()[-1] == "[]"


@pytest.mark.slow
def test_showing_help_does_not_import_the_jepsen_package() -> None:
    script = (
        "import sys; from fencepost.cli.root import fencepost; "
        "[fencepost.main([*words.split(), '--help'], standalone_mode=False) for words in sys.argv[1:]]; "
        "print([name for name in sys.modules if name.startswith(('fencepost.testing', 'fencepost.jepsen'))])"
    )
    words = [" ".join(path) for path, _ in every_command()]
    assert "jepsen check" in words
    found = run_process([sys.executable, "-c", script, *words], env=environment())
    assert found.stdout.splitlines()[-1] == "[]"


def test_a_closed_output_pipe_causes_no_error_message(tmp_path: Path) -> None:
    process = start("explain", cwd=tmp_path)
    assert process.stdout is not None
    process.stdout.close()
    process.stdout = None
    assert process.communicate(timeout=20)[1] == b""
    assert process.returncode == 0


def test_running_without_a_command_shows_the_help() -> None:
    result: Any = run()
    assert "DEVELOP AN APPLICATION" in result.stdout + result.stderr


@pytest.mark.slow
@pytest.mark.parametrize("words", ["jepsen run --seeds 1..1000", "debug storage-workload life --seed 1 --steps 1000"])
def test_a_long_tool_ends_when_its_terminal_closes(tmp_path, words):
    process = start(*words.split(), cwd=tmp_path)
    assert process.stdout.readline()
    process.send_signal(signal.SIGHUP)
    process.communicate(timeout=30)
    assert process.returncode == -signal.SIGHUP
