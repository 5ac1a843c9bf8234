"""The log of a running node."""

import json
import os
import re
import sys

import pytest

from fencepost.server.process.stderr import BackgroundWriter

from ..cli.running import environment
from ..processes import run_process
from ..project.tree import ROOT, module_files

pytestmark = pytest.mark.slow

PROGRAM = """
import io, json, sys
real, writes = sys.stdout, []

class Recorder(io.StringIO):
    def isatty(self):
        return sys.argv[1:] == ["terminal"]

    def write(self, text):
        writes.append(text)
        return len(text)

sys.stderr = Recorder()
from fencepost.server.process.logs import configure_logging
configure_logging("info", colored=False)
import structlog
from fencepost.base.logs import get_logger
get_logger("fencepost").info("one", key="value", nothing="")
structlog.get_logger().info("two")
real.write(json.dumps(writes))
"""


def written(*arguments: str) -> list[str]:
    """The text of each write to stderr."""
    process = run_process([sys.executable, "-c", PROGRAM, *arguments], env=environment())
    found: list[str] = json.loads(process.stdout)
    return found


def test_each_line_is_a_single_write() -> None:
    """Several nodes may share a terminal or a file, so a line and its newline must be written together."""
    for writes in (written(), written("terminal")):
        assert [(text.count("\n"), text[-1]) for text in writes] == [(1, "\n"), (1, "\n")]


def test_empty_fields_appear_only_in_json() -> None:
    assert json.loads(written()[0])["nothing"] == ""
    line = written("terminal")[0]
    assert "key=value" in line
    assert "nothing" not in line


def test_a_terminal_gets_no_control_character_from_an_event_or_a_trace() -> None:
    logging = """
try:
    raise ValueError("a\\x1b[2J")
except ValueError:
    structlog.get_logger().exception("b\\x9b\\n", name="c\\u202e", names=["d\\x07"])
real.write("""
    program = PROGRAM.replace("\nreal.write(", logging)
    text = json.loads(run_process([sys.executable, "-c", program, "terminal"], env=environment()).stdout)[-1]
    assert all(each in text for each in (r"a\x1b[2J", r"b\x9b\n", r"c\u202e", r"d\x07", "(most recent call last):\n"))
    assert text.replace("\n", "").isprintable()


def run(program, **options):

    return run_process([sys.executable, "-c", program], env=environment(), exits=None, **options)


RAISING = """
from fencepost.base.logs import get_logger
ERROR = RuntimeError("hung up")
def send():
    password = "sword" + "fish"
    raise ERROR
try:
    send()
except RuntimeError:
    get_logger("fencepost.test").exception("failed", id="a")
"""
SERVER = (
    "from fencepost.server.process.logs import configure_logging; "
    'configure_logging("info", colored=False, server=True)\n'
)
NOISE = 'import logging, warnings; logging.getLogger("asyncio").error("a %s", "b"); warnings.warn("old")\n'


@pytest.mark.parametrize(
    "setup",
    ["", "import sys; sys.stderr.isatty = lambda: True\n" + SERVER],
    ids=["embedded", "terminal"],
)
def test_a_traceback_goes_to_stderr_without_locals(setup):
    ran = run(setup + RAISING)
    assert "in send\n    raise ERROR\nRuntimeError\n" in ran.stderr
    assert "hung up" not in ran.stderr
    assert "swordfish" not in ran.stderr
    assert ran.stdout == ""


def test_host_program_gets_log_records_with_fields_and_tracebacks_as_text(caplog):
    exec(RAISING, {})
    [record] = caplog.records
    assert (record.name, record.levelname, record.exc_info) == ("fencepost.test", "ERROR", None)
    assert record.fencepost["id"] == "a"
    assert record.getMessage().startswith("failed id='a'\nTraceback")


STRUCTLOG = "import logging, structlog, sys\n"
JSON = "processors=[structlog.processors.JSONRenderer()]"
BASIC = "logging.basicConfig(stream=sys.stdout, format='logging %(message)s')\n"
OWN_HANDLER = "logging.getLogger('fencepost').addHandler(logging.StreamHandler(sys.stdout))\n"


@pytest.mark.parametrize(
    ("setup", "start"),
    [
        (f"structlog.configure({JSON})\n", "{"),
        (f"structlog.configure({JSON})\n{BASIC}", "{"),
        (f"structlog.configure({JSON}, logger_factory=structlog.stdlib.LoggerFactory())\n{BASIC}", "logging {"),
        (f"structlog.configure({JSON})\n{OWN_HANDLER}", "failed id='a'"),
    ],
    ids=["structlog", "beside logging", "through logging", "handler for fencepost"],
)
def test_a_host_that_configured_structlog_gets_each_event_once(setup, start):
    ran = run(STRUCTLOG + setup + RAISING)
    assert ran.stdout.startswith(start)
    assert ran.stdout.count("failed") == ran.stdout.count("RuntimeError") == 1
    assert ran.stderr == ""


def test_library_records_warnings_and_the_final_error_are_written_before_exit():
    lines = run(SERVER + NOISE + "raise SystemExit('the end')").stderr.splitlines()
    assert json.loads(lines[0]).items() >= {"event": "a b", "logger": "asyncio", "level": "error"}.items()
    assert "UserWarning: old" in lines[1]
    assert lines[-1] == "the end"


def test_logging_does_not_block_when_stderr_is_not_read():
    reader, writer = os.pipe()
    with open(reader), open(writer, "w"):
        fill = "import sys; print('x' * 2_000_000, file=sys.stderr)\n"
        assert run(SERVER + fill + NOISE + "sys.exit(7)", stderr=writer).returncode == 7


def test_every_line_is_written_or_reported_as_dropped():
    reader, writer = os.pipe()
    with open(reader) as pipe, open(writer, "w"), BackgroundWriter(writer, "dropped {}\n".format) as log:
        for _ in range(10_000):
            log.write(b"x" * 999 + b"\n")
        log.write(b"last\n")
        lines = list(iter(pipe.readline, "last\n"))
    reported = sum(int(line.split()[1]) for line in lines if line.startswith("dropped"))
    assert reported == log.dropped_lines > 0
    assert reported + sum(line.startswith("x") for line in lines) == 10_000


def test_every_logger_is_obtained_through_the_one_logging_module():
    pattern = re.compile(r"structlog\S*\.get_logger|from structlog\S* import .*get_logger|getLogger\(")
    assert [str(path.relative_to(ROOT)) for path in module_files() if pattern.search(path.read_text())] == [
        "base/logs.py"
    ]
