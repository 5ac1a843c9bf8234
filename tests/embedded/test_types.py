"""mypy accepts a correct embedding program, and finds each mistake planted in it."""

import os
import re
import sys
from pathlib import Path

import pytest

from tests.project.tree import ROOT

from ..processes import run_process

PROGRAM = ROOT / "tests" / "embedded" / "embedding_program.py"
WRONG = {
    'node.propose(Put("a", 1), id="x")': ('node.propose("a", id="x")', "arg-type"),
    'outbox.submit(send, Mail("a")': ("outbox.submit(send, Sent(1)", "misc"),
    "Node(settings, store, outbox": ("Node(settings, send, outbox", "call-overload"),
    "def apply(self, index: int, term: int, command: Put | Drop)": (
        "def apply(self, index: int, command: Put | Drop)",
        "assignment",
    ),
    "async def send(context: EffectContext, mail: Mail)": (
        "async def send(context: EffectContext, mail: Sent)",
        "arg-type",
    ),
}


def check(tmp_path: Path, *files: Path) -> str:
    """mypy's output in strict mode, with the package imported as an application would import it."""
    (tmp_path / "mypy.ini").write_text(
        f"[mypy]\nstrict = True\nmypy_path = {ROOT / 'src'}\n"
        "[mypy-fencepost.*]\nfollow_imports = silent\n[mypy-msgpack.*,google_crc32c.*,asyncpg.*]\n"
        "ignore_missing_imports = True\n"
    )
    cache = ROOT / ".mypy_cache" / "users"
    command = [sys.executable, "-m", "mypy", "--config-file", "mypy.ini", "--cache-dir", cache, *files]
    environment = {key: value for key, value in os.environ.items() if key != "MYPYPATH"}
    done = run_process(command, cwd=tmp_path, env=environment, exits=None)
    return done.stdout + done.stderr


@pytest.mark.endure
def test_mypy_accepts_program_and_finds_planted_mistakes(tmp_path: Path) -> None:
    source = PROGRAM.read_text(encoding="utf-8")
    right = tmp_path / "right.py"
    right.write_text(source)
    files = [right, PROGRAM.with_name("client_program.py"), PROGRAM.with_name("typed_program.py")]
    for number, (text, (wrong, _)) in enumerate(WRONG.items()):
        assert text in source
        file = tmp_path / f"wrong_{number}.py"
        file.write_text(source.replace(text, wrong))
        files.append(file)
    said = check(tmp_path, *files)
    assert "right.py" not in said, said
    assert "client_program.py" not in said, said
    assert "typed_program.py" not in said, said
    for number, (_, code) in enumerate(WRONG.values()):
        found = re.findall(rf"^wrong_{number}\.py:\d+: error: .*\[([\w-]+)\]$", said, re.MULTILINE)
        assert code in found, f"wrong_{number}: {said}"
