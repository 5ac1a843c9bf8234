"""No text that the command line prints can act on a terminal, and data on a pipe stays exact."""

import ast
import io
import json
import re
import sys

import click
import pytest

from fencepost.base.errors import CommandFailed, OperationIdReused
from fencepost.cli.demo.narrator import narrator_for
from fencepost.cli.output import Renderer, ask

from ..project.tree import ROOT

FOREIGN = "Zoë\x1b[2J\x9b1m\r\n\x07\x7f\u202e[red]:bell:"
SHOWN = r"Zoë\x1b[2J\x9b1m\r\n\x07\x7f\u202e[red]:bell:"
ROW = {"name": FOREIGN}


class Stream(io.TextIOWrapper):
    def __init__(self, *, is_terminal):
        super().__init__(io.BytesIO(), "utf-8", newline="", write_through=True)
        self.isatty = lambda: is_terminal


def printed(monkeypatch, write, *, is_terminal, **settings):
    stream = Stream(is_terminal=is_terminal)
    with monkeypatch.context() as patch:
        patch.setattr(sys, "stdout", stream)
        patch.setattr(sys, "stderr", stream)
        write(Renderer(**settings))
    return stream.buffer.getvalue().decode()


def listed(render):
    with render.listing("RowList", ["name"]) as add:
        add([ROW])


RESULTS = {
    "record": lambda render: render.show("Row", ROW, ["name"]),
    "table": lambda render: render.show("RowList", {"items": [ROW]}, ["name"], rows="items"),
    "text": lambda render: render.show_text("Row", ROW, [FOREIGN]),
    "listing": listed,
}
MESSAGES = {
    "notice": lambda render: render.notice(FOREIGN),
    "warning": lambda render: render.warning(FOREIGN),
    "error": lambda render: render.error(CommandFailed(FOREIGN)),
    "tried": lambda render: render.error(CommandFailed("failed", tried=[FOREIGN])),
    "next step": lambda render: render.error(CommandFailed("failed", next_step=FOREIGN)),
}
LINES = {
    "footer": lambda render: render.show("Row", {}, [], footer=[FOREIGN]),
    "line": lambda render: render.line(FOREIGN),
    "styled": lambda render: render.line(render.style(FOREIGN, "1")),
    "after a style": lambda render: render.line(render.style("a", "1") + FOREIGN),
    "narration": lambda render: narrator_for(render, plain=False).act(FOREIGN),
}
WRITES = RESULTS | MESSAGES | LINES


@pytest.mark.parametrize("color", ["always", "never"])
@pytest.mark.parametrize("is_terminal", [True, False])
@pytest.mark.parametrize("name", WRITES)
def test_foreign_text_is_shown_with_escapes(monkeypatch, name, is_terminal, color):
    text = printed(monkeypatch, WRITES[name], is_terminal=is_terminal, color=color)
    assert SHOWN in text
    assert re.sub(r"\x1b\[[0-9;]+m|\n", "", text).isprintable()


@pytest.mark.parametrize("format", ["json", "jsonl"])
@pytest.mark.parametrize("name", RESULTS | MESSAGES)
def test_json_is_exact_and_has_no_control_character(monkeypatch, name, format):
    text = printed(monkeypatch, WRITES[name], is_terminal=True, format=format)
    assert json.dumps(FOREIGN) in json.dumps(json.loads(text))
    assert text.replace("\n", "").isprintable()


def test_data_is_exact_on_a_pipe_and_escaped_on_a_terminal(monkeypatch):
    def raw(render):
        render.raw([FOREIGN.encode()])

    assert printed(monkeypatch, raw, is_terminal=False) == FOREIGN + "\n"
    assert printed(monkeypatch, raw, is_terminal=True) == SHOWN + "\n"

    def tsv(render):
        render.show("Row", {"a": "x\x1by", "b": 1}, ["a", "b"])

    assert printed(monkeypatch, tsv, is_terminal=False, format="tsv") == "a\tb\nx\x1by\t1\n"
    assert printed(monkeypatch, tsv, is_terminal=True, format="tsv") == "a\tb\nx\\x1by\t1\n"


def test_a_question_is_escaped(monkeypatch, capsys):
    monkeypatch.setattr(sys, "stdin", io.StringIO(" yes\n"))
    assert ask(FOREIGN) == "yes"
    assert SHOWN in "".join(capsys.readouterr())
    with pytest.raises(click.Abort):
        ask("Again?")


_WRITES = re.compile(
    r"print|pprint|input|.*Console|click\.(s?echo.*|prompt|confirm|progressbar)|traceback\.print_.*|os\.write"
    r"|sys\.(__)?std(out|err)(__)?(\.buffer)?\.write.*|.*\.print|_Verbatim|.*render\._(out|err)"
)
OTHER_WRITERS = {
    "bulk/journal.py: os.write",  # To its file.
    "demo/narrator.py: self._console.print",  # Above the live view. A test above shows that it escapes.
    "demo/worker.py: print",  # JSON for the demo's own process.
    "leading/child.py: os.write",  # To the watchdog's pipe.
    "leading/watchdog.py: os.write",  # Likewise, in the other direction.
}


def writers(source):
    """The functions that could print and that the source calls, or passes on."""
    calls = [each for each in ast.walk(ast.parse(source)) if isinstance(each, ast.Call)]
    passed = [each for call in calls for each in (*call.args, *(keyword.value for keyword in call.keywords))]
    used = [*(call.func for call in calls), *passed]
    return set(
        filter(_WRITES.fullmatch, (ast.unparse(each) for each in used if isinstance(each, ast.Name | ast.Attribute)))
    )


@pytest.mark.slow
def test_nothing_writes_around_the_renderer():
    assert writers("print(1); sys.stderr.write(a); run(log=click.echo)") == {"print", "sys.stderr.write", "click.echo"}
    folder = ROOT / "cli"
    paths = set(folder.rglob("*.py")) - {folder / "output.py"}
    found = {f"{path.relative_to(folder)}: {name}" for path in paths for name in writers(path.read_text())}
    assert found == OTHER_WRITERS


def test_the_words_of_an_error_do_not_decide_whether_its_report_says_what_was_committed(capsys):
    Renderer().error(OperationIdReused("the id 'committed-7' belongs to another command"))
    assert "  nothing was committed\n" in capsys.readouterr().err
