"""A NATS JetStream stream with three replicas as the peer, driven by nats-py. The server is Debian's nats-server."""

import asyncio
import re
import subprocess
import tempfile
import time
import uuid
from contextlib import AsyncExitStack, suppress
from importlib.util import find_spec
from pathlib import Path

from fencepost import ConfigurationError
from fencepost.jepsen.rigs.servers import Server, find_program
from fencepost.testing.cluster.local import free_peer_addresses, until


def version() -> tuple[int, ...] | None:
    """The server's version, or None if the server or its client is not installed."""
    with suppress(ConfigurationError):
        text = subprocess.run([_program(), "-v"], check=True, capture_output=True, text=True).stdout
        return tuple(map(int, re.findall(r"\d+", text)[:3])) if find_spec("nats") else None
    return None


def _program() -> str:
    return find_program("nats-server", package="nats-server")


class _Member(Server):
    def __init__(self, folder: Path, name: str, routes: dict[str, str], syncs: bool) -> None:
        self.name = name
        super().__init__(folder)
        others = ", ".join(f"nats://{address}" for other, address in routes.items() if other != name)
        self._file = folder / f"{name}.conf"
        self._file.write_text(
            f"server_name: {name}\nlisten: 127.0.0.1:{self.port}\n"
            f'jetstream {{ store_dir: "{folder / name}"{", sync_interval: always" * syncs} }}\n'
            f"cluster {{ name: bench, listen: {routes[name]}, routes: [{others}] }}\n"
        )

    def command(self) -> list[str]:
        return [_program(), "-c", str(self._file)]


async def measure(value: bytes, callers: int, seconds: float, *, syncs: bool) -> float:
    """Acknowledged messages a second, each with a random id, through a connection to the stream's leader.

    ``syncs`` needs version 2.10. By default, the server syncs only every two minutes.
    """
    import nats

    async with AsyncExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="fencepost-bench-")))
        routes, streams = free_peer_addresses(["a", "b", "c"]), {}
        for name in routes:
            member = await stack.enter_async_context(_Member(folder, name, routes, syncs))
            connection = await nats.connect(f"127.0.0.1:{member.port}")
            stack.push_async_callback(connection.close)
            streams[name] = connection.jetstream(timeout=30)

        async def leader() -> str | None:
            with suppress(nats.errors.Error, TimeoutError):
                async with asyncio.timeout(1):
                    return (await streams["a"].add_stream(name="log", subjects=["log"], num_replicas=3)).cluster.leader
            return None

        stream = streams[await until(leader, within_s=60, what="a leader of the stream")]

        async def caller(end: float) -> int:
            count = 0
            while not count or time.perf_counter() < end:
                await stream.publish("log", value, headers={"Nats-Msg-Id": str(uuid.uuid4())})
                count += 1
            return count

        async def run(length_s: float) -> int:
            end = time.perf_counter() + length_s
            return sum(await asyncio.gather(*(caller(end) for _ in range(callers))))

        warm_up, began = await run(seconds / 10), time.perf_counter()
        count, elapsed = await run(seconds), time.perf_counter() - began
        if (stored := (await stream.stream_info("log")).state.messages) != warm_up + count:
            raise RuntimeError(f"the stream has {stored} of {warm_up + count} acknowledged messages")
    return count / elapsed
