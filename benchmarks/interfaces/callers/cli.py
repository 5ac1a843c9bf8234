"""The command line, with its default format. Every call includes the start of the program."""

import json
import re
import subprocess
import sys
from collections import deque
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

from benchmarks.interfaces.callers.baseline import Programs

PROGRAM = (sys.executable, "-P", "-c", "from fencepost.cli.main import main; main()")
FAILED = 8
"""The exit code after a command that was executed and has failed."""


def options_of(given: dict[str, Any]) -> list[str]:
    names = {name: "newest" if name == "newest_first" else name for name in given}
    return [f"--{names[name]}" if value is True else f"--{names[name]}={value}" for name, value in given.items()]


class Caller(Programs):
    def _lines(self, *arguments: str) -> Iterator[bytes]:
        """The program finds the cluster in the folder's client file."""
        command = [*PROGRAM, "--quiet", *arguments]
        with subprocess.Popen(command, cwd=self.job.folder, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE) as child:
            assert child.stdout is not None
            try:
                yield from child.stdout
            except GeneratorExit:
                child.kill()
                raise
        if child.returncode not in (0, FAILED if arguments[0] == "submit" else 0):
            raise subprocess.CalledProcessError(child.returncode, command)

    def _find(self, pattern: str, *arguments: str) -> str:
        """The pattern's group, from the end of the output."""
        text = b"".join(deque(self._lines(*arguments), 100)).decode()
        if not (found := re.findall(pattern, text, re.MULTILINE)):
            raise RuntimeError(f"{arguments} printed: {text}")
        return str(found[-1])

    def _count(self, pattern: str, *arguments: str) -> int:
        return int(self._find(pattern, *arguments).replace(",", ""))

    def _rows(self, part: bytes, *arguments: str) -> int:
        return sum(part in line for line in self._lines(*arguments))

    def start(self, _: None) -> bool:
        return bool(self._find(r"\d", "--version"))

    def submit(self, row: dict[str, Any], wait: str = "done") -> str:
        options = options_of({"id": row["id"], "lane": row["lane"], "wait": wait})
        return self._find(r"^state +(\S+)", "submit", "ledger", "credit", json.dumps(row["payload"]), *options)

    def submit_many(self, given: dict[str, Any]) -> int:
        options = ("--bulk", f"@{given['file']}", "--lane-field=lane", "--payload-field=payload")
        return self._count(r"^done +([\d,]+)", "submit", "ledger", "credit", *options)

    def look_up(self, id: str) -> str:
        return self._find(r"^state +(\S+)", "command", "show", id)

    def wait(self, row: dict[str, Any]) -> str:
        self.submit(row, "committed")
        return self._find("succeeded", "command", "watch", row["id"])

    def find(self, filters: dict[str, Any]) -> int:
        return self._rows(b"credit", "command", "list", *options_of(filters))

    list_many = find

    def cancel(self, filters: dict[str, Any]) -> int:
        return self._count(r"([\d,]+) cancelled$", "command", "cancel", "--yes", *options_of(filters))

    def redrive(self, filters: dict[str, Any]) -> int:
        return self._count(r"([\d,]+) redriven$", "command", "redrive", "--yes", *options_of(filters))

    def status(self, _: None) -> str:
        return self._find(r"(n\d) +leader", "status")

    def health(self, _: None) -> bool:
        return bool(self._find(".", "check", "health"))

    def lock(self, scope: str) -> bool:
        return bool(self._find(r"\d", "lock", scope, "--", "printenv", "FENCEPOST_FENCING_TOKEN"))

    def backup(self, path: str) -> bool:
        self._find(".", "snapshot", "save", path, "--force")
        return Path(path).stat().st_size > 0

    def restore(self, given: dict[str, Any]) -> bool:
        return (
            self._find(r"^incarnation +(\d+)", "snapshot", "restore", given["file"], given["out"], "--node=n1") == "2"
        )

    def append(self, row: dict[str, Any]) -> int:
        return self._count(r"^\d+$", "record", "append", row["data"], "--id", row["id"], "--stream", row["stream"])

    def append_many(self, given: dict[str, Any]) -> int:
        return self._count(r"^\d+$", "record", "append", "--lines", f"@{given['file']}")

    def read(self, options: dict[str, Any]) -> int:
        return self._rows(b"cents", "record", "read", *options_of(options))

    read_many = read

    def follow(self, given: dict[str, Any]) -> int:
        last, options = b"%d " % given["last"], ["--cursor", given["cursor"]] if given["cursor"] else []
        with closing(self._lines("record", "follow", *options)) as lines:
            return next(count for count, line in enumerate(lines) if line.startswith(last))

    follow_saving = follow

    def truncate(self, before: int) -> int:
        return self._count(r'"first": (\d+)', "record", "truncate", "--before", str(before), "--yes", "-ojson")

    def export(self, given: dict[str, Any]) -> bool:
        self._find(".", "machine", "export", given["out"])
        return Path(given["out"]).stat().st_size > 0

    def import_(self, given: dict[str, Any]) -> bool:
        options = ("--cluster-id=imported", "--node=n1")
        return bool(self._find(".", "machine", "import", given["plain"], given["out"], *options))
