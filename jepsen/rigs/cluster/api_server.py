"""Runs the test HTTP API as a process."""

import sys
from pathlib import Path

from ..servers import Server


class ApiServer(Server):
    """The test HTTP API in ``keyed_api``, which deduplicates requests by idempotency key."""

    name = "api"
    program = Path(__file__).with_name("keyed_api.py")

    @property
    def url(self) -> str:
        return f"http://127.0.0.1:{self.port}"

    @property
    def log_path(self) -> Path:
        return self.folder / "calls.jsonl"

    def command(self) -> list[str]:
        return [sys.executable, "-P", str(self.program), str(self.port), str(self.log_path)]
