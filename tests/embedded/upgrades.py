"""A cluster whose nodes run different releases of an application."""

import asyncio
import json
import subprocess
import sys
from collections.abc import Callable
from typing import Any

from fencepost import ApplyContext
from fencepost.testing import Cluster

from ..processes import run_process_async
from ..waiting import eventually_async


class Journal:
    def __init__(self) -> None:
        self.lines: list[Any] = []

    def snapshot(self):
        return [json.dumps(self.lines).encode()]

    def restore(self, chunks):
        self.lines = json.loads(b"".join(chunks))


class V1(Journal):
    def apply(self, context: ApplyContext, command: str) -> int:
        self.lines.append([command, context.version, context.index])
        return context.version


class V2(V1):
    machine_version = 2

    def migrate(self, context: ApplyContext) -> None:
        self.apply(context, "migrate")


class V3(V2):
    machine_version = 3


class Fleet(Cluster):
    """Node ``n1`` runs the first of ``programs``, and so on. A program on disk is called with its path."""

    def __init__(self, *programs: Callable[..., Any], on_disk: bool = False, **options: Any) -> None:
        self.programs = {f"n{number}": each for number, each in enumerate(programs, 1)}
        super().__init__(len(programs), machine=lambda path: self.programs[path.stem](*[path][:on_disk]), **options)

    async def deploy(self, program: Callable[..., Any], *names: str) -> None:
        for name in names:
            self.programs[name] = program
            await self.restart(name)

    async def lines(self, name: str) -> list[Any]:
        return await self.nodes[name].read(lambda: list(self.machines[name].lines))

    async def reaches(self, version: int) -> None:
        await eventually_async(lambda: all(node.status.machine_version == version for node in self.nodes.values()))

    async def failures(self) -> list[Any]:
        """Wait until all nodes have failed, and close them."""
        async with asyncio.timeout(60):
            errors = await asyncio.gather(*(node.stopped() for node in self.nodes.values()), return_exceptions=True)
        await self.stop(*self.names)
        return errors


async def cli(fleet: Cluster, *words: object, exits: int = 0) -> str:
    command = (sys.executable, "-m", "fencepost", "--endpoints", ",".join(fleet.endpoints), *map(str, words))
    return (await run_process_async(command, exits=exits, stderr=subprocess.STDOUT)).stdout
