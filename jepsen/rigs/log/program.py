"""The program under test: a node with a ``Log``, and its users. It uses only public names."""

import asyncio
import os
from typing import Any

from fencepost import Log, Node

from ..store.serving import arguments, serve
from .events import Journal
from .users import Users

PAUSE_S = 0.15
STATE_FILE = "events.db"
WAIT_FILE = "users-wait"
"""The users do not begin while the folder has this file."""


def main() -> None:
    asked = arguments()
    log = Log(asked.state / STATE_FILE)
    users = Users(log, asked.config.stem, str(os.getpid()), Journal(asked.config.parent).write, PAUSE_S)

    async def answer(_request: Any) -> None:
        await users.end_appends()

    async def use() -> None:
        while (asked.config.parent / WAIT_FILE).exists():  # noqa: ASYNC110 - another process deletes it
            await asyncio.sleep(0.05)
        await users.run()

    asyncio.run(serve(Node(asked.config, log), asked.port, answer, beside=use))
