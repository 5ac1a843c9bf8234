"""The program under test: a node with a ``Log`` that keeps its records only briefly. Its file has the deliveries."""

import asyncio
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from fencepost import Log, Node

from ...store.serving import arguments, serve
from ..program import STATE_FILE


@dataclass
class Named:
    name: str
    """No other record has it, even after a restore."""


def log_at(path: Path) -> Log[Named]:
    return Log(path, Named, max_age=1)


def main() -> None:
    async def answer(_request: Any) -> None:
        """Only clients use this log."""

    asked = arguments()
    asyncio.run(serve(Node(asked.config, log_at(asked.state / STATE_FILE)), asked.port, answer))
