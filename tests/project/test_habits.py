"""Four habits make the wiring hard to follow. The places that still have one are listed here, and can only get fewer.

A place is written as `file::function: code`. When you remove one, take it off its list. Never add one.
The detectors read names and annotations, and infer no types. So they find slips, but not what is hidden on purpose.
"""

import ast
import re
from collections import Counter
from collections.abc import Callable, Iterator, Mapping
from functools import cache
from pathlib import Path

import pytest

from .tree import DJANGO_APPLICATION, FOLDERS, ROOT, files_of_the_tests

LATE_CALLBACKS = """
# Wiring that has no constructor to go to, because a public class is made first.
embedded/single.py::_enter: self._runtime
embedded/single.py::_take_over: node._before_start
embedded/single.py::_take_over: node._runtime
embedded/single.py::_take_over: self._outbox._take_in
client/api.py::watch_unsure_replays: client._engines.current().on_unsure_replay
client/holder.py::__aenter__: self._leader._lease.on_lost
client/sync_holder.py::__init__: self._lease.on_lost

# Required arguments of `start`. These parts hold the state from which the node's loop is built, so they precede it.
machines/hosts/staging.py::start: self._to_outbox
storage/log/store.py::_begin: self._on_durable
storage/log/store.py::_begin: self._on_failure

# Functions that change while the object lives, for example with each request.
api/handlers/joint_call.py::propose: self.decide
outbox/dispatch/resource_session.py::pump: queue.withholds
application/database/watch.py::hold: self._driver
embedded/replay_guard.py::_reset: self._adapter.intercept
machines/sqlite/writer.py::migrate: self._before
server/http/routes.py::when_lost: self.scope[CONNECTION].on_lost
server/http/prepared.py::_begin: self._connection.on_lost
server/http/prepared.py::_answered: connection.on_lost
storage/backup/files.py::verified_backup: volume.read
storage/snapshots/volumes.py::attach: volume.read
transport/http/connection.py::prepare: self.prepared

# Hooks of other libraries.
resources/sqlite/effect.py::_fetch_leniently: connection.text_factory
application/web_servers/stopping.py::stop_before_exit: module.atexit
sources/drivers.py::_prepared: cursor.row_factory
src/fencepost/django/management/commands/flush.py::handle: connection.ops.execute_sql_flush
"""
QUESTIONS_OF_KIND = """
# A node finds out what it was given, when it is made or started.
machines/applying/builds.py::build_of: isinstance(machine, Engine)
machines/applying/program.py::__init__: isinstance(machine, Engine)
machines/machine_codecs.py::codecs_of: getattr(machine, '_annotated_apply')
embedded/node.py::_start: in_memory
embedded/node.py::_start: isinstance(self._host, MemoryHost)
embedded/node.py::__init__: isinstance(machine, DiskStateMachine)
embedded/node.py::__init__: isinstance(machine, Log)
machines/protocols.py::takes_context: isinstance(machine, DiskStateMachine)

# Rules that depend on whether the state outlives the process.
raft/node/snapshots.py::take: self._applier.staging.keeps_files
server/assembly.py::_gives_way: self.staging.keeps_files
machines/applying/snapshot_head.py::read_head: on_disk
machines/verdicts/standing.py::store: self._keeps_files
machines/verdicts/wiring.py::__init__: staging.keeps_files
server/node.py::_settings: staging.keeps_files
"""
PRIVATE_NAMES_THROUGH_ANY = """
# Private parts of other libraries.
resources/nats/connection.py::close: self.client._transport
resources/postgres/connector.py::_set_keepalives: connection._transport
application/database/watch.py::_descriptor: driver._transport
machines/sqlite/alchemy/sessions.py::_flush_in_order: work._generate_actions

# A mark on a function, and two decorators of methods.
machines/applying/builds.py::_callable: target._library
base/owner_loop.py::call: self._owner_loop
base/owner_loop.py::call: self._owner_loop
"""

KINDS = re.compile(r"\b(DiskStateMachine|SqliteMachine|Engine|Log|EmbeddedMachine|DiskApplier|DiskHost|MemoryHost)\b")
KIND_FLAGS = re.compile(r"_?(is_)?(on_disk|in_memory|keeps_files)")
PROBE = re.compile(r"attr\([\w.]*(machine|host), '_[a-z]")
_FUNCTIONS = ast.FunctionDef | ast.AsyncFunctionDef


class Source:
    """Modules by their paths. ``nodes`` has each node of their trees, with its file and the function around it."""

    def __init__(self, texts: Mapping[str, str]) -> None:
        self.nodes: list[tuple[str, ast.AST | None, ast.AST]] = []
        for file, text in texts.items():
            pending: list[tuple[ast.AST | None, ast.AST]] = [(None, ast.parse(text))]
            while pending:
                function, node = pending.pop()
                self.nodes.append((file, function, node))
                function = node if isinstance(node, _FUNCTIONS) else function
                pending += [(function, child) for child in ast.iter_child_nodes(node)]

    def of(self, kind) -> list:
        return [each for each in self.nodes if isinstance(each[2], kind)]

    def assignments(self) -> Iterator[tuple[str, ast.AST | None, ast.expr, ast.expr]]:
        """Yield the file, function, target and value of each assignment. Tuples are taken apart."""
        for file, function, node in self.of(ast.Assign | ast.AnnAssign):
            for target in node.targets if isinstance(node, ast.Assign) else [node.target] if node.value else []:
                is_pair = isinstance(target, ast.Tuple) and isinstance(node.value, ast.Tuple)
                pairs = zip(target.elts, node.value.elts, strict=False) if is_pair else [(target, node.value)]
                yield from ((file, function, *pair) for pair in pairs)


@cache
def product(root: Path = ROOT) -> Source:
    """All source of the package except the fault tests, which must reach into what they test."""
    folders = [*(each for each in FOLDERS if each not in ("testing", "jepsen")), DJANGO_APPLICATION.relative_to(ROOT)]
    paths = [path for folder in folders for path in (root / folder).rglob("*.py")]
    return Source({path.relative_to(root).as_posix(): path.read_text(encoding="utf-8") for path in paths})


def _name(node: ast.AST | None) -> str:
    """The last name of ``a.b.c``, or of what is called or subscripted."""
    if isinstance(node, ast.Call | ast.Subscript):
        return _name(node.func if isinstance(node, ast.Call) else node.value)
    return getattr(node, "attr", None) or getattr(node, "id", None) or getattr(node, "name", "")


def _place(file: str, function: ast.AST | None, code: ast.AST) -> str:
    return f"{file}::{_name(function)}: {ast.unparse(code)}"


def _parameters(function: ast.AST | None) -> list[ast.arg]:
    return [*function.args.posonlyargs, *function.args.args, *function.args.kwonlyargs] if function else []


def _is_one_of(annotation: ast.AST | None, names: set[str]) -> bool:
    if isinstance(annotation, ast.BinOp):
        return _is_one_of(annotation.left, names) or _is_one_of(annotation.right, names)
    return _name(annotation) in names


def late_callbacks(source: Source) -> Iterator[str]:
    """A function is stored in an attribute by anything but the object's constructor. A setter method counts too."""
    aliases = {_name(target) for _, _, target, value in source.assignments() if _name(value) == "Callable"}
    types = {"Callable", *aliases}
    declared = [node for _, _, node in source.of(ast.AnnAssign) if isinstance(node.target, ast.Attribute)]
    for _, _, cls in source.of(ast.ClassDef):
        if not re.search("frozen=True|NamedTuple", " ".join(map(ast.unparse, cls.bases + cls.decorator_list))):
            declared += [node for node in cls.body if isinstance(node, ast.AnnAssign) and node.value]
    slots = {_name(node.target) for node in declared if _is_one_of(node.annotation, types)}
    for file, function, target, value in source.assignments():
        if not isinstance(target, ast.Attribute) or isinstance(value, ast.Constant):
            continue
        given = {each.arg for each in _parameters(function) if _is_one_of(each.annotation, types)}
        is_given = isinstance(value, ast.Name) and value.id in given
        if ast.unparse(target.value) == "self":
            is_late = is_given and _name(function) != "__init__"
        else:
            is_late = is_given or target.attr in slots or isinstance(value, ast.Lambda) or _name(value) == "partial"
        if is_late:
            yield _place(file, function, target)


def questions_of_kind(source: Source) -> Iterator[str]:
    """Code tests a machine's or a host's class, probes a machine for a private name, or reads a flag of its kind."""
    for file, function, node in source.of(ast.Call):
        called, arguments = _name(node), node.args
        if called in ("isinstance", "issubclass") and KINDS.search(ast.unparse(arguments[1])):
            yield _place(file, function, node)
        elif called in ("hasattr", "getattr") and PROBE.search(ast.unparse(node)):
            yield _place(file, function, ast.Call(node.func, arguments[:2], []))
    flags = set()
    for file, function, node in source.of(ast.If | ast.IfExp | ast.BoolOp):
        for test in node.values if isinstance(node, ast.BoolOp) else [node.test]:
            flag = test.operand if isinstance(test, ast.UnaryOp) else getattr(test, "left", test)
            if isinstance(flag, ast.Name | ast.Attribute) and KIND_FLAGS.fullmatch(_name(flag)):
                flags.add(_place(file, function, flag))
    yield from flags


def writes_to_the_core(source: Source) -> Iterator[str]:
    """Code outside raft/core assigns to a field of the core, which is called ``raft`` everywhere."""
    for file, function, node in source.of(ast.Attribute | ast.Subscript):
        if isinstance(node.ctx, ast.Load) or file.startswith("raft/core/"):
            continue
        if any(_name(each) in ("raft", "_raft") for each in ast.walk(node.value)):
            yield _place(file, function, node)


def private_names_through_any(source: Source) -> Iterator[str]:
    """Code uses a private name of a value that is annotated as ``Any``, so no type checker sees whether it exists."""
    untyped = {(file, _name(n.target)) for file, _, n in source.of(ast.AnnAssign) if _name(n.annotation) == "Any"}
    private = {name for _, name in untyped if name.startswith("_")}
    for file, _, target, value in source.assignments():
        if isinstance(value, ast.Attribute) and value.attr in private and _name(value.value) != "self":
            untyped.add((file, _name(target)))
    for file, function, node in source.of(ast.Attribute):
        if re.match("_[a-z]", node.attr) and isinstance(node.value, ast.Name | ast.Attribute):
            given = {each.arg for each in _parameters(function) if _name(each.annotation) == "Any"}
            if (file, _name(node.value)) in untyped or ast.unparse(node.value) in given:
                yield _place(file, function, node)


Detector = Callable[[Source], Iterator[str]]
REMAINING: dict[Detector, str] = {
    late_callbacks: LATE_CALLBACKS,
    questions_of_kind: QUESTIONS_OF_KIND,
    writes_to_the_core: "",
    private_names_through_any: PRIVATE_NAMES_THROUGH_ANY,
}


@pytest.mark.slow
@pytest.mark.parametrize("detector", REMAINING, ids=lambda each: each.__name__)
def test_a_habit_is_only_in_the_listed_places(detector: Detector) -> None:
    found, listed = Counter(detector(product())), Counter(re.findall(r"^\w.*", REMAINING[detector], re.MULTILINE))
    assert not sorted(found - listed), f"Avoid this: {detector.__doc__}"
    assert not sorted(listed - found), "These places are gone, so take them off the list."


SLOT = "class Store:\n    def __init__(self):\n        self.admit: Callable[[], bool] = bool\n"


@pytest.mark.parametrize(
    ("detector", "habit", "remedy"),
    [
        (late_callbacks, SLOT + "store.admit = intake.admit", SLOT + "Store(admit=intake.admit)"),
        (late_callbacks, SLOT + "store.size, store.admit = 1, admit", SLOT + "store.size = 1"),
        (late_callbacks, "server.is_removed = lambda: True", "Server(is_removed=lambda: True)"),
        (late_callbacks, "def set(self, f: Callable): self._f = f", "def __init__(self, f: Callable): self._f = f"),
        (questions_of_kind, "isinstance(host, DiskHost | None)", "isinstance(error, OSError)"),
        (questions_of_kind, "hasattr(self._machine, '_scan')", "hasattr(self._machine, 'migrate')"),
        (questions_of_kind, "if not applier.on_disk: pass", "read_head(on_disk=True)"),
        (questions_of_kind, "is_slow = is_busy and host.keeps_files", "is_slow = is_busy and host.is_slow"),
        (writes_to_the_core, "loop.raft.excluded = True", "self.excluded = loop.raft.excluded"),
        (writes_to_the_core, "self._raft.progress[peer].sent += 1", "self._raft = loop.raft"),
        (private_names_through_any, "self._m: Any = m\nself._m._scan()", "self._m: Engine = m\nself._m._scan()"),
        (private_names_through_any, "def run(m: Any): m._scan()", "def run(m: Any): m.apply()"),
    ],
)
def test_a_detector_finds_a_planted_habit_and_accepts_its_remedy(detector: Detector, habit: str, remedy: str) -> None:
    assert len(list(detector(Source({"server/x.py": habit})))) == 1
    assert not list(detector(Source({"server/x.py": remedy})))


def test_only_one_module_starts_the_processes_of_tests():
    starts = re.compile(r"\bsubprocess\.(Popen|run|call|check_\w+)[(,]|\bcreate_subprocess_\w+\(")
    found = {path.relative_to(ROOT / "tests") for path in files_of_the_tests() if starts.search(path.read_text())}
    # These are, or hold the text of, programs that pytest does not run.
    programs = ("compat/", "project/mutate/", "machines/disk/tight_volumes.py", "application/worker/test_processes.py")
    assert [path for path in map(str, found) if not path.startswith(programs)] == ["processes.py"]
