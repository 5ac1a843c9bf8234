"""Runs the command line against a cluster of logs."""

import asyncio
import json
import shlex
import subprocess
from contextlib import asynccontextmanager

from fencepost import Log
from fencepost.testing import Cluster

from ..processes import PIPES, kill_async, start_process_async
from ..waiting import eventually_async
from .running import PROGRAM, environment, run


class Shell:
    """Runs commands against a cluster."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self.variables = {"FENCEPOST_ENDPOINTS": ",".join(cluster.endpoints)}

    @property
    def log(self) -> Log:
        return self.cluster.machines[next(iter(self.cluster.nodes))]

    async def __call__(self, line: str, *more: str, input: bytes | None = None, exits: int = 0):
        result = await asyncio.to_thread(run, *shlex.split(line), *more, input=input, **self.variables)
        assert result.exit_code == exits, result.output
        return result

    async def json(self, line: str):
        return json.loads((await self(line, "-o", "json")).stdout)

    async def data(self) -> list:
        return [record.data for record in await self.log.read()]

    async def cursor_reaches(self, name: str, offset: int) -> None:
        async def is_there():
            return (await self.log.info()).cursors.get(name) == offset

        await eventually_async(is_there)

    @asynccontextmanager
    async def process(self, line: str, stdout: int = subprocess.PIPE):
        pipes = PIPES | {"stdout": stdout}
        words = shlex.split(line)
        process = await start_process_async([*PROGRAM, *words], env=environment(**self.variables), **pipes)
        try:
            async with asyncio.timeout(60):
                yield process
        finally:
            await kill_async(process)


@asynccontextmanager
async def shell_of(folder, nodes=1, record_type=bytes, **settings):
    async with Cluster(nodes, machine=lambda path: Log(path, record_type), folder=folder, **settings) as cluster:
        yield Shell(cluster)


def suggestion(text: str) -> str:
    """The last command that a message suggests, without the program's name."""
    return text.rpartition("  fencepost ")[2].splitlines()[0]
