"""Rules that hold for every test."""

import fcntl
import gc
import importlib
import logging
import os
import re
import sys
from collections import Counter
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import hypothesis
import pytest
import structlog

from fencepost.base.logs import redirect

from .processes import LEFT_RUNNING

ROOT = Path(__file__).resolve().parent.parent

collect_ignore = ["compat"]  # It has a runner of its own, and importing one of its programs would run it.

KEPT_VARIABLES = frozenset({"FENCEPOST_CONFORMANCE", "FENCEPOST_HISTORIES", "FENCEPOST_DATA", "FENCEPOST_CRASHSTATES"})
"""Variables that locate test data. All other FENCEPOST_* variables configure the program and are removed."""

_LEFT_OUT = re.compile(r"^pytestmark = .*pytest\.mark\.(slow|endure)(?!\))", re.MULTILINE)
"""A mark on a whole file. The lookahead excludes a mark on one parameter."""

# Hypothesis uses fixed seeds and no time limits, so that results do not depend on chance or the machine's speed.
hypothesis.settings.register_profile(
    "seeded",
    derandomize=True,
    database=None,
    deadline=None,
    suppress_health_check=[hypothesis.HealthCheck.too_slow],
)
hypothesis.settings.load_profile("seeded")


class _Complaints(logging.Handler):
    """Collects the errors that asyncio only logs, such as unretrieved exceptions and destroyed pending tasks."""

    def __init__(self) -> None:
        super().__init__(logging.ERROR)
        self.lines: list[str] = []

    def emit(self, record: logging.LogRecord) -> None:
        line = record.getMessage()
        if record.exc_info and record.exc_info[1] is not None:
            line += f": {record.exc_info[1]!r}"
        self.lines.append(line)


_COMPLAINTS = _Complaints()


def pytest_configure() -> None:
    # `python -m pytest` adds the current folder to the path. Remove it, so that `import raft` fails as for users.
    sys.path[:] = [place for place in sys.path if Path(place or ".").resolve() != ROOT]
    # uvloop and asyncio both report through this logger.
    logging.getLogger("asyncio").addHandler(_COMPLAINTS)
    for name in [name for name in os.environ if name.startswith("FENCEPOST_") and name not in KEPT_VARIABLES]:
        del os.environ[name]


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    """`make test` does not import a file that it leaves out as a whole, so that file may need any tool."""
    if "not slow" in config.option.markexpr and collection_path.match("test_*.py"):
        return bool(_LEFT_OUT.search(collection_path.read_text(encoding="utf-8"))) or None
    return None


def import_own_share(config: pytest.Config) -> None:
    """Split the rewriting of assertions between xdist workers.

    Each worker collects every module, in the same order, so without cached bytecode all of them would rewrite each one.
    """
    worker = getattr(config, "workerinput", None)
    if worker is None or sys.dont_write_bytecode or config.args != config.getini("testpaths"):
        return
    paths = sorted(path for path in ROOT.glob("tests/**/test_*.py") if not pytest_ignore_collect(path, config))
    for path in paths[int(worker["workerid"].removeprefix("gw")) :: worker["workercount"]]:
        with suppress(Exception, pytest.skip.Exception):  # Collection will report the import error.
            importlib.import_module(".".join(path.relative_to(ROOT).with_suffix("").parts))


@pytest.hookimpl(wrapper=True)
def pytest_collection(session):
    """Freeze the objects that test collection creates, so that later garbage collections need not scan them."""
    gc.disable()
    try:
        import_own_share(session.config)
        return (yield)
    finally:
        gc.freeze()
        gc.set_threshold(20_000)  # A node process uses the same threshold.
        gc.enable()


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_runtest_protocol(item):
    """Keep the other xdist workers from running long tests beside one that is marked ``alone``."""
    if not (hasattr(item.config, "workerinput") and item.get_closest_marker("endure")):
        return (yield)
    folder = Path(item.config.option.basetemp).parent
    with (folder / "running.lock").open("a+") as running:
        # A test holds this second lock while it waits for the first, so that later tests cannot overtake it.
        with (folder / "starting.lock").open("a") as starting:
            fcntl.lockf(starting, fcntl.LOCK_EX)
            fcntl.lockf(running, fcntl.LOCK_EX if item.get_closest_marker("alone") else fcntl.LOCK_SH)
        return (yield)


def pytest_terminal_summary(terminalreporter):
    """Print one line for each reason to skip. pytest would print one for each place in the code."""
    skipped = Counter(each.longrepr[2].removeprefix("Skipped: ") for each in terminalreporter.stats.get("skipped", ()))
    for reason, count in sorted(skipped.items()):
        terminalreporter.write_line(f"skipped {count}: {reason}", yellow=True)


@pytest.fixture(autouse=True)
def asyncio_complaints() -> Iterator[list[str]]:
    """Fail a test during which asyncio logged an error. A test that expects one clears this list."""
    yield _COMPLAINTS.lines
    found = _COMPLAINTS.lines[:]
    _COMPLAINTS.lines.clear()
    assert not found, "asyncio complained: " + "; ".join(found)


@pytest.fixture(autouse=True)
def logging_of_no_other_test() -> Iterator[None]:
    """Reset logging after each test, because CLI commands configure it for the whole process."""
    yield
    structlog.reset_defaults()
    redirect(None)


@pytest.fixture(autouse=True)
def no_process_left_running() -> Iterator[None]:
    with LEFT_RUNNING:
        yield


@pytest.fixture(autouse=True, scope="module")
def collect_garbage_after_module() -> Iterator[None]:
    """Collect garbage after each module, so that a task's unretrieved exception is reported close to its cause."""
    yield
    gc.collect()
    gc.freeze()
    found = _COMPLAINTS.lines[:]
    _COMPLAINTS.lines.clear()
    assert not found, "asyncio complained after the last test of this file: " + "; ".join(found)


def _folder(variable: str) -> Path:
    value = os.environ.get(variable, "")
    if not value:
        pytest.skip(f"{variable} is not set: it names a folder of material that is not part of the repository")
    path = Path(value)
    assert path.is_dir(), f"{variable} names {path}, which is no folder"
    return path


@pytest.fixture(scope="session")
def data_folder() -> Path:
    """The folder of real input (webhooks.jsonl), from FENCEPOST_DATA."""
    return _folder("FENCEPOST_DATA")


@pytest.fixture(scope="session")
def conformance_folder() -> Path:
    """The folder of fencing tables and transcripts, from FENCEPOST_CONFORMANCE."""
    return _folder("FENCEPOST_CONFORMANCE")


@pytest.fixture(scope="session")
def histories_folder() -> Path:
    """The folder of recorded histories with known verdicts, from FENCEPOST_HISTORIES."""
    return _folder("FENCEPOST_HISTORIES")


@pytest.fixture
def majority_founds(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let a majority found a cluster, as up to 0.8.0. Such a cluster may have a voter that no other has ever met."""
    monkeypatch.setattr("fencepost.raft.core.state.RaftState.is_founding", False)
