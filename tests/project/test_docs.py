"""Runs every console and Python block of the README and the manual, in order, in one scratch folder per page."""

import contextlib
import json
import os
import re
import shutil
import subprocess
import sys
import tempfile
import tomllib
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from fencepost.jepsen.rigs.servers import PostgresServer
from fencepost.resources.registry import built_in_kinds

from ..cli.running import run
from ..processes import started
from .documents import RUN, SHOWN, Block, Command, blocks, commands, matches
from .free_ports import free_distance
from .tree import ROOT, example_files

PAGES = sorted(
    page
    for pattern in ("*.md", "docs/**/*.md", "examples/*.md", "jepsen/*.md", "tests/*.md")
    for page in ROOT.glob(pattern)
)
PAGE_TIMEOUT_S = 300

_ADDRESS = re.compile(r"127\.0\.0\.1:(\d+)")
_MARK = "\x1e"
"""Separates the output of one command from the next; no program prints it."""


def page_id(page: Path) -> str:
    return page.relative_to(ROOT).as_posix()


def runs(block: Block) -> bool:
    return block.language in RUN and not block.not_executed


@pytest.mark.parametrize("page", PAGES, ids=page_id)
def test_every_code_block_has_a_language_and_every_unexecuted_block_a_reason(page: Path) -> None:
    for block in blocks(page, ROOT):
        place = f"{block.page}:{block.line}"
        assert block.language in RUN | SHOWN, f"{place}: language {block.language!r}; say text if it is only to be read"
        assert not block.not_executed or len(block.not_executed) > 15, f"{place}: say why it is not executed"
        if block.language == "toml":
            tomllib.loads(block.text)
        elif block.language == "json":
            json.loads(block.text)
        elif block.language == "jsonl":
            for line in block.text.splitlines():
                json.loads(line)


def prose(page: Path) -> str:
    return re.sub(r"```.*?```", "", page.read_text(encoding="utf-8"), flags=re.DOTALL)


def anchors(page: Path) -> set[str]:
    headings = re.findall(r"^#+ (.+)$", prose(page), re.MULTILINE)
    return {re.sub(r"[^\w\- ]", "", heading.lower()).replace(" ", "-") for heading in headings}


@pytest.mark.parametrize("page", PAGES, ids=page_id)
def test_every_link_in_the_manual_has_an_existing_target(page: Path) -> None:
    for target, anchor in re.findall(r"\]\(([^)#\s:]*)(?:#([^)]*))?\)", prose(page)):
        place = page.parent / target if target else page
        assert place.exists(), f"{page_id(page)} links to {target}"
        assert not anchor or anchor in anchors(place), f"{page_id(page)} links to {target}#{anchor}"


def test_the_handwritten_manual_names_releases_only_for_upgrades_and_formats() -> None:
    manual = [ROOT / "README.md", *ROOT.glob("docs/**/*.md")]
    naming = {
        page.name
        for page in manual
        if re.search(r"(?<![\d.])0\.\d+\.0(?!\.?\d)", text := prose(page)) and not text.startswith("<!-- Generated")
    }
    assert "upgrade.md" in naming
    assert naming <= {"upgrade.md", "feature-levels.md", "formats.md", "encodings.md"}


@pytest.mark.parametrize("kind", built_in_kinds())
def test_the_sample_configuration_of_a_resource_is_valid(kind: str, tmp_path: Path) -> None:
    sample = next(blocks(ROOT / "docs" / "resources" / f"{kind}.md", ROOT))
    (tmp_path / "sample.toml").write_text(sample.text)
    options = ["--nodes", "n1=127.0.0.1:7001", "--out", str(tmp_path), "--resources", str(tmp_path / "sample.toml")]
    result = run("cluster", "init", *options)
    assert result.exit_code == 0, result.stderr


def with_examples(found: Iterator[Block]) -> Iterator[Block]:
    """Yield the blocks. Before a block that uses an example, yield a file block for each of that example's files."""
    for block in found:
        if block.example:
            for path, text in example_files(block.example):
                yield block._replace(file=f"examples/{block.example}/{path}", text=text)
        yield block


class Script:
    """Runs a page as one bash session, so that variables and background processes persist as for a reader."""

    def __init__(self, page: Path, scratch: Path) -> None:
        self.scratch = scratch
        self.commands: list[tuple[str, Command]] = []
        found = list(with_examples(blocks(page, ROOT)))
        # Ports are shifted so that concurrent runs do not collide. All move by the same offset, because `cluster init`
        # puts client ports 100 above peer ports.
        named = {int(port) for block in found for port in _ADDRESS.findall(block.text)}
        self.distance = free_distance({near for port in named for near in (port, port + 100)})
        self.lines = ["exec 2>&1"]
        self.needs_postgres = any(runs(block) and "$PGHOST" in block.text for block in found)
        for number, block in enumerate(found):
            self._take(number, block)

    def _take(self, number: int, block: Block) -> None:
        place = f"{block.page}:{block.line}"
        if block.file and not block.not_executed:
            path = (self.scratch / block.file).resolve()
            assert path.is_relative_to(self.scratch.resolve()), place
            # The file appears only when the script reaches this block.
            source = self.scratch / f".block-{number}"
            source.write_text(self.outward(block.text), encoding="utf-8")
            self.lines.append(f"mkdir -p '{path.parent}' && cp '{source}' '{path}'")
        elif runs(block) and block.language == "console":
            for command in commands(block):
                self._add(place, command)
        elif runs(block):
            program = self.scratch / f".block-{number}.py"
            program.write_text(self.outward(block.text), encoding="utf-8")
            self._add(place, Command(f"python '{program}'", "", 0))

    def _add(self, place: str, command: Command) -> None:
        number = len(self.commands)
        line = self.outward(command.line)
        if line.rstrip().endswith("&"):
            # A background process would otherwise mix its output into that of later commands.
            line = f"{line.rstrip()[:-1]} >'.job-{number}.log' 2>&1 &"
        self.commands.append((place, command))
        self.lines += [line, f"printf '{_MARK}%d{_MARK}' $?"]

    def outward(self, text: str) -> str:
        return _ADDRESS.sub(lambda found: f"127.0.0.1:{int(found[1]) + self.distance}", text)

    def inward(self, text: str) -> str:
        return _ADDRESS.sub(lambda found: f"127.0.0.1:{int(found[1]) - self.distance}", text)

    def run(self, **variables: str) -> Iterator[tuple[str, Command, str, int]]:
        """Run the page, then yield (location, command, output, status) for each command that was reached."""
        programs, temporary = self.scratch / ".bin", self.scratch / ".tmp"
        programs.mkdir()
        temporary.mkdir()
        for name, start in (("fencepost", "-c 'from fencepost.cli.main import main; main()'"), ("python", "")):
            (programs / name).write_text(f'#!/bin/sh\nexec "{sys.executable}" {start} "$@"\n')
            (programs / name).chmod(0o755)
        environment = {
            **os.environ,
            **variables,
            "PATH": f"{programs}{os.pathsep}{os.environ['PATH']}",
            "PYTHONPATH": str(ROOT / "src"),
            "HOME": str(self.scratch),
            "TMPDIR": str(temporary),  # A process that is killed with the page cannot remove its temporary files.
            "COLUMNS": "120",
            "PYTHONWARNINGS": "error",
        }
        transcript = self.scratch / ".transcript"
        # Output goes to a file, because a background process could keep a pipe open forever.
        transcript.unlink(missing_ok=True)
        options = {"cwd": self.scratch, "env": environment, "stdin": subprocess.DEVNULL, "start_new_session": True}
        # After a timeout, the caller reports the commands that were not reached.
        with (
            started(["bash", "-c", "\n".join(self.lines)], log=transcript, **options) as process,
            contextlib.suppress(subprocess.TimeoutExpired),
        ):
            process.wait(timeout=PAGE_TIMEOUT_S)
        printed = transcript.read_text(encoding="utf-8", errors="replace")
        answers = printed.split(_MARK)
        reached = zip(answers[0::2], answers[1::2], strict=False)
        for (place, command), (output, status) in zip(self.commands, reached, strict=False):
            yield place, command, self.inward(output), int(status)


@contextlib.contextmanager
def scratch_postgres() -> Iterator[dict[str, str]]:
    """Run a server for one page, and yield the variables that lead to it."""
    if not shutil.which("psql"):
        pytest.skip("PostgreSQL is not installed")
    with tempfile.TemporaryDirectory() as folder:
        Path(folder).chmod(0o755)  # The server may run as another user.
        server = PostgresServer(Path(folder))
        server.start_blocking(wal_level="logical")
        try:
            yield {"PGHOST": "127.0.0.1", "PGPORT": str(server.port), "PGUSER": "owner"}
        finally:
            server.end()


def _page(page: Path) -> Any:
    """Only the README runs in the quick suite."""
    slow = page_id(page) != "README.md"
    return pytest.param(page, marks=[pytest.mark.endure] if slow else [])


@pytest.mark.slow
@pytest.mark.servers
@pytest.mark.parametrize("page", [_page(page) for page in PAGES if any(map(runs, blocks(page, ROOT)))], ids=page_id)
def test_the_commands_of_each_page_print_the_output_that_the_page_shows(page: Path, tmp_path: Path) -> None:
    script = Script(page, tmp_path)
    with scratch_postgres() if script.needs_postgres else contextlib.nullcontext({}) as variables:
        results = list(script.run(**variables))
    ran = 0
    for place, command, output, status in results:
        ran += 1
        said = f"{place}: $ {command.line}\n{output}"
        assert status == command.exits, f"{said}\nexited with {status} and not {command.exits}"
        assert matches(command.expected, output), f"{said}\nis not what the page shows:\n{command.expected}"
    unreached = [command.line for _, command in script.commands[ran:]]
    assert not unreached, f"not reached within {PAGE_TIMEOUT_S} s: {unreached}"


PAGE = """\
Text.

<!-- file: greet.py -->
```python
print("listening on 127.0.0.1:7101")
```

```console
$ python greet.py
listening on 127.0.0.1:7101
$ x=3; sleep 60 &
$ echo $x \\
> and more
3 and ...
```

<!-- exits: 4 -->
```console
$ (exit 4)
```

<!-- not executed: it would format the disk of the reader -->
```console
$ false
```
"""


def written(tmp_path: Path, text: str) -> Path:
    copy = tmp_path / "page.md"
    copy.write_text(text)
    return copy


def outcomes(tmp_path: Path, text: str, monkeypatch: pytest.MonkeyPatch) -> list[tuple[bool, bool]]:
    page = written(tmp_path, text)
    monkeypatch.setattr(f"{__name__}.ROOT", tmp_path)
    scratch = tmp_path / "scratch"
    scratch.mkdir()
    return [
        (status == command.exits, matches(command.expected, output))
        for _, command, output, status in Script(page, scratch).run()
    ]


def test_correct_page_passes(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    assert outcomes(tmp_path, PAGE, monkeypatch) == [(True, True)] * 4


@pytest.mark.parametrize(
    ("old", "new", "wrong"),
    [("$ (exit 4)", "$ (exit 5)", 3), ("3 and ...", "4 and ...", 2), ("\nlistening", "\nlistens", 0)],
)
def test_wrong_output_or_exit_status_is_detected(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, old: str, new: str, wrong: int
) -> None:
    assert old in PAGE
    found = outcomes(tmp_path, PAGE.replace(old, new), monkeypatch)
    assert [place for place, good in enumerate(found) if good != (True, True)] == [wrong]
