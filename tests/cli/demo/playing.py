"""Runs a demo scenario and collects its output."""

import subprocess
from pathlib import Path
from typing import NamedTuple

from fencepost.cli.demo.narrator import Narrator
from fencepost.cli.demo.run import run
from fencepost.cli.output import Renderer
from fencepost.testing.cluster.local import node_command

from ...processes import run_process_async
from ..running import environment


class Run(NamedTuple):
    code: int
    text: str
    folder: Path

    @property
    def flat(self) -> str:
        """The text without its line breaks."""
        return " ".join(self.text.split())


async def play(folder: Path, scenario: str, prelude: str) -> Run:
    if not prelude:
        return await run_command(folder, "demo", "--plain", "--scenario", scenario, "--keep", str(folder))
    lines: list[str] = []
    code = await run(Renderer(), Narrator(lines.append), scenario, 3, 7, None, node_command(prelude))
    text = "\n".join(lines)
    return Run(code, text, Path(text.split("   in ")[1].split(", removed")[0]))


async def run_command(folder: Path, *arguments: str) -> Run:
    """Run the demo through the command line, as a user would."""
    command = [*node_command(), *arguments]
    done = await run_process_async(command, exits=None, stderr=subprocess.STDOUT, env=environment())
    return Run(done.returncode, done.stdout, folder)


def processes_left(demo: Run) -> list[str]:
    """The command lines of running processes that mention the demo's folder."""
    commands = [_command_line(entry) for entry in Path("/proc").iterdir() if entry.name.isdigit()]
    return [line for line in commands if str(demo.folder) in line]


def _command_line(process: Path) -> str:
    try:
        return (process / "cmdline").read_bytes().replace(b"\0", b" ").decode(errors="replace")
    except OSError:
        return ""
