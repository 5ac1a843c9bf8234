"""``--open``: one address for the status page that keeps working while the demo freezes and kills nodes."""

import asyncio
import os
import subprocess
import sys
import threading
from collections.abc import AsyncIterator, Callable
from contextlib import ExitStack, asynccontextmanager, closing, suppress

from ...testing.cluster.local import NodeProcesses, free_peer_addresses
from ...transport.door import DEFAULT_DOOR
from .narrator import Narrator

PAUSE_S = 4.0
"""How long the demo pauses at each step, so that a viewer of the status page can see the cluster's state."""
VISIT_TIMEOUT_S = 15.0


class Viewer:
    """A TCP proxy that relays each connection to the HTTP port of the first reachable node in ``healthy()``."""

    def __init__(self, narrator: Narrator, healthy: Callable[[], list[str]]) -> None:
        self._narrator = narrator
        self._healthy = healthy
        self._relays: dict[asyncio.Task[None], str] = {}
        self._visited = asyncio.Event()

    @asynccontextmanager
    async def serving(self, cluster: NodeProcesses) -> AsyncIterator[None]:
        """Run the proxy. Enter this before the nodes start, because it adds an HTTP address to their configuration."""
        with ExitStack() as stack:
            self._addresses = free_peer_addresses(cluster.nodes, reserved=stack)
            for node, address in self._addresses.items():
                path = cluster.folder / f"{node}.toml"
                path.write_text(path.read_text().replace("[node]\n", f'[node]\nhttp = "{address}"\n'))
            server = stack.enter_context(closing(await asyncio.start_server(self._accept, "127.0.0.1", 0)))
            self._url = f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}/"
            try:
                yield
            finally:
                for relay in self._relays:
                    relay.cancel()
                await asyncio.gather(*self._relays, return_exceptions=True)

    async def invite(self, view: str) -> None:
        self._url += view
        self._narrator.commands("Watch it live", [(self._url, f"starts when opened, or in {VISIT_TIMEOUT_S:g} s")])
        threading.Thread(target=_open_browser, args=(self._url,), daemon=True).start()
        with suppress(TimeoutError):
            await asyncio.wait_for(self._visited.wait(), VISIT_TIMEOUT_S)

    async def pause(self) -> None:
        if self._visited.is_set():
            await asyncio.sleep(PAUSE_S)

    async def wait_until_done(self) -> None:
        """On a terminal, keep the cluster running until Enter is pressed."""
        if not os.isatty(0):
            await self.pause()
            return
        self._narrator.commands("Look around", [(self._url, "press Enter to stop the nodes and see the proof")])
        loop, entered = asyncio.get_running_loop(), asyncio.Event()
        loop.add_reader(0, entered.set)
        try:
            await entered.wait()
            os.read(0, 4096)
        finally:
            loop.remove_reader(0)

    def disconnect(self, node: str) -> None:
        """Close the connections to a node. The browser then repeats its requests on a new connection."""
        for relay, target in self._relays.items():
            if target == node:
                relay.cancel()

    def _accept(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        async def forward() -> None:
            for node in self._healthy():
                self._relays[relay] = node
                with suppress(OSError):
                    replies, onward = await asyncio.open_connection(*self._addresses[node].split(":"))
                    await asyncio.gather(_copy(reader, onward), _copy(replies, writer))
                    return

        # To the nodes, every relayed caller would be the demo's own user.
        if DEFAULT_DOOR.refusal(writer.get_extra_info("peername"), writer.get_extra_info("sockname")):
            writer.close()
            return
        self._visited.set()
        relay = asyncio.create_task(forward())
        self._relays[relay] = ""
        relay.add_done_callback(self._relays.pop)
        relay.add_done_callback(lambda _: writer.close())


async def _copy(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    with closing(writer), suppress(OSError):
        while data := await reader.read(1 << 16):
            writer.write(data)
            await writer.drain()


def _open_browser(url: str) -> None:
    """Open the URL; this may block. TERM is cleared so that no text browser takes over the terminal."""
    command, null = (sys.executable, "-I", "-m", "webbrowser", "-t", url), subprocess.DEVNULL
    subprocess.call(
        command, stdin=null, stdout=null, stderr=null, env=os.environ | {"TERM": ""}, start_new_session=True
    )
