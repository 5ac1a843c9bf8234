"""A cluster of real node processes on this machine, for the demo, tests and benchmarks.

Each node is started from its own TOML file, as a user would start it, and can be sent SIGKILL, SIGTERM, SIGSTOP and
SIGCONT. The nodes never outlive this process, however it ends.
"""

import asyncio
import contextlib
import ctypes
import json
import os
import random
import signal
import socket
import subprocess
import sys
import time
import uuid
import weakref
from collections.abc import Awaitable, Callable, Sequence
from pathlib import Path
from typing import Any, Self, overload

from ...base.errors import CheckFailed, ConfigurationError, FencepostError
from ...client.api import Client
from ...server.config.cluster_files import CLIENT_PORT_OFFSET, HTTP_PORT_OFFSET, client_address, write_cluster
from ...transport.tls.credentials import Credentials

Status = dict[str, Any]
"""The result of a node's ``status`` call."""

POLL_S = 0.02
QUESTION_TIMEOUT_S = 0.5
"""The timeout of a status call, which a frozen node never answers."""
GRACE_S = 10.0
"""How long to wait for a node to exit after SIGTERM."""
_PORTS = range(20_000, 29_800)
"""The ports for nodes. They are below the ephemeral range, so that outgoing connections cannot take them."""
_OFFSETS = (0, CLIENT_PORT_OFFSET, HTTP_PORT_OFFSET)


def node_command(prelude: str = "") -> tuple[str, ...]:
    """The command line that runs ``fencepost`` in a child process, which dies when the current process does.

    ``prelude`` is Python that the child runs first; tests plant faults with it. ``-P`` keeps the working directory off
    the import path.
    """
    source = (
        "from fencepost.testing.cluster.local import end_with_parent\n"
        f"end_with_parent({os.getpid()})\n"
        f"{prelude}\n"
        "from fencepost.cli.main import main\n"
        "main()\n"
    )
    return (sys.executable, "-P", "-c", source)


def end_with_parent(parent: int) -> None:
    """Ask Linux to kill this process, even if it is stopped, when process ``parent`` ends.

    On other systems the parent has to kill its children itself.
    """
    if sys.platform == "linux":
        pr_set_pdeathsig = 1
        ctypes.CDLL(None, use_errno=True).prctl(pr_set_pdeathsig, int(signal.SIGKILL), 0, 0, 0)
        if os.getppid() != parent:  # The parent ended before prctl took effect.
            os._exit(128 + signal.SIGKILL)


def _source() -> str:
    """The directory that this package was imported from, so that all nodes run the same source."""
    package_file = sys.modules[__name__.partition(".")[0]].__file__
    assert package_file is not None
    return str(Path(package_file).absolute().parents[1])


def free_port(port: int = 0) -> int:
    """Reserve a loopback port for about a minute, by default one that the system chooses.

    A closed connection leaves the port in TIME_WAIT. The system then gives it to nobody else, but a server can bind it,
    because servers set SO_REUSEADDR.
    """
    with socket.create_server(("127.0.0.1", port)) as held, socket.create_connection(held.getsockname()):
        held.accept()[0].close()
        return int(held.getsockname()[1])


def free_peer_addresses(
    nodes: Sequence[str], randomness: random.Random | None = None, *, reserved: contextlib.ExitStack | None = None
) -> dict[str, str]:
    """Return a loopback address for each node id, with free ports for peers, clients and HTTP.

    Other callers in any process skip these ports, but a server can still bind them. That lasts until ``reserved``
    closes, or about a minute without it.
    """
    chance, candidates = randomness or random.SystemRandom(), list(_PORTS)
    found: dict[str, str] = {}
    with contextlib.ExitStack() as held:
        for node in nodes:
            while not _hold(reserved or held, port := candidates.pop(chance.randrange(len(candidates)))):
                if not candidates:
                    raise ConfigurationError("no free ports on 127.0.0.1")
            found[node] = f"127.0.0.1:{port}"
            if reserved is None:
                for offset in _OFFSETS:
                    free_port(port + offset)
    return found


def _hold(held: contextlib.ExitStack, port: int) -> bool:
    """Reserve all ports of a node until ``held`` closes. Returns False if one is in use."""
    with contextlib.ExitStack() as trial:
        for offset in _OFFSETS:
            listener = trial.enter_context(socket.socket())
            try:
                listener.bind(("127.0.0.1", port + offset))  # Without SO_REUSEADDR, this fails if it is reserved.
            except OSError:
                return False
            # With SO_REUSEADDR set, and nobody listening here, a server can still bind the port (socket(7)).
            listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        held.push(trial.pop_all())
    return True


@overload
async def until[T](look: Callable[[], Awaitable[T | None]], *, within_s: float, what: str) -> T: ...
@overload
async def until(look: Callable[[], bool], *, within_s: float, what: str) -> bool: ...
async def until(look: Callable[[], Any], *, within_s: float, what: str, interval_s: float = POLL_S) -> Any:
    """Poll ``look``, a plain or an async function, until it returns a true value. Raises CheckFailed on timeout."""
    deadline = time.monotonic() + within_s
    while True:
        seen = look()
        if found := await seen if isinstance(seen, Awaitable) else seen:
            return found
        if time.monotonic() >= deadline:
            raise CheckFailed(f"{what}: not within {within_s:g} s")
        await asyncio.sleep(interval_s)


class NodeProcesses:
    """The processes of a new cluster. Leaving the ``async with`` block kills any that still run.

    ``definitions`` is TOML appended to every node's file, such as resources or ``[raft]``; its paths are relative to
    ``folder``. ``command`` starts the nodes (see :func:`node_command`). ``options`` go to :func:`write_cluster`.
    """

    credentials: Credentials | None = None

    def __init__(
        self,
        folder: Path,
        *,
        nodes: Sequence[str] = ("n1", "n2", "n3"),
        definitions: str = "",
        cluster_id: str = "",
        command: Sequence[str] | None = None,
        **options: Any,
    ) -> None:
        self.folder = folder
        self.nodes = tuple(nodes)
        self.cluster_id = cluster_id or f"c-{uuid.uuid4().hex[:12]}"
        self._reserved = contextlib.ExitStack()
        weakref.finalize(self, self._reserved.close)
        self.peers = free_peer_addresses(self.nodes, reserved=self._reserved)
        self.endpoints = {node: client_address(peer) for node, peer in self.peers.items()}
        self.processes: dict[str, subprocess.Popen[bytes]] = {}
        """The most recent process of each started node, whether or not it still runs."""
        self.commands = dict.fromkeys(self.nodes, tuple(command or node_command()))
        # The nodes must not inherit this process's FENCEPOST_ settings.
        inherited = {key: value for key, value in os.environ.items() if not key.startswith("FENCEPOST_")}
        self.environment = {**inherited, "PYTHONPATH": _source()}
        write_cluster(folder, self.peers, cluster_id=self.cluster_id, definitions="\n" + definitions, **options)
        self._questions = self._status_client()

    def _status_client(self) -> Client:
        return Client(list(self.endpoints.values()), timeout_s=QUESTION_TIMEOUT_S, credentials=self.credentials)

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        self.kill_all()
        await self._questions.close()

    # -- processes ----------------------------------------------------------------------------------

    def start(self, *nodes: str) -> None:
        """Start these nodes, by default all, without waiting. Output is appended to their existing log files."""
        for node in nodes or self.nodes:
            before = self.processes.get(node)
            if before is not None and before.poll() is None:
                raise AssertionError(f"{node} runs already, as process {before.pid}")
            with self.log_path(node).open("ab") as log:
                self.processes[node] = subprocess.Popen(
                    [*self.commands[node], "node", "start", "--config", str(self.folder / f"{node}.toml")],
                    stdin=subprocess.DEVNULL,
                    stdout=log,
                    stderr=log,
                    env=self.environment,
                    # A separate process group keeps a terminal's Ctrl-C from reaching the nodes.
                    process_group=0,
                )

    def log_path(self, node: str) -> Path:
        return self.folder / f"{node}.log"

    def last_line(self, node: str) -> str:
        """The last line of the node's log, or an empty string."""
        lines = self.log_path(node).read_text(encoding="utf-8", errors="replace").splitlines()
        return lines[-1] if lines else ""

    def signal(self, number: int, *nodes: str) -> None:
        for node in nodes:
            self.processes[node].send_signal(number)

    def kill(self, *nodes: str) -> None:
        """Send SIGKILL and wait for the processes to exit."""
        self.signal(signal.SIGKILL, *nodes)
        for node in nodes:
            self.processes[node].wait()

    def freeze(self, *nodes: str) -> None:
        """Send SIGSTOP. The nodes' connections stay open."""
        self.signal(signal.SIGSTOP, *nodes)

    def thaw(self, *nodes: str) -> None:
        """Send SIGCONT, which resumes frozen nodes."""
        self.signal(signal.SIGCONT, *nodes)

    def kill_all(self) -> None:
        """Kill every process, including frozen ones, and wait for them to exit."""
        for process in self.processes.values():
            process.kill()
        for process in self.processes.values():
            process.wait()

    def running(self) -> list[str]:
        return [node for node, process in self.processes.items() if process.poll() is None]

    async def exit_code(self, node: str, *, within_s: float) -> int:
        """Wait for a node to exit and return its exit code, which is negative if a signal ended it."""
        process = self.processes[node]

        await until(lambda: process.poll() is not None, within_s=within_s, what=f"end of node {node}")
        return process.wait()

    async def stop(self, *nodes: str, within_s: float = GRACE_S) -> dict[str, int]:
        """Send SIGTERM to these nodes, by default all running ones, and return their exit codes."""
        chosen = nodes or self.running()
        self.signal(signal.SIGTERM, *chosen)
        return {node: await self.exit_code(node, within_s=within_s) for node in chosen}

    # -- questions ----------------------------------------------------------------------------------

    def client(self, *, timeout_s: float = 30.0, credentials: Credentials | None = None) -> Client:
        """A new client for the whole cluster, by default with the cluster's own ``credentials``."""
        credentials = credentials or self.credentials
        return Client(
            list(self.endpoints.values()), cluster_id=self.cluster_id, timeout_s=timeout_s, credentials=credentials
        )

    async def call(self, node: str, method: str, parameters: dict[str, Any] | None = None) -> Any:
        """Ask one node. Raises the node's error, or NoEndpoint if it does not answer."""
        return await self._questions.call(method, parameters or {}, endpoint=self.endpoints[node])

    async def status(self, node: str) -> Status | None:
        """A node's status; None if it does not respond."""
        process = self.processes.get(node)
        if process is None or process.poll() is not None:
            return None
        try:
            found: Status = await self.call(node, "status")
        except FencepostError:
            return None
        return found if found["pid"] == process.pid else None

    async def statuses(self) -> dict[str, Status]:
        """The status of each node that responds."""
        found = await asyncio.gather(*(self.status(node) for node in self.nodes))
        return {node: status for node, status in zip(self.nodes, found, strict=True) if status is not None}

    async def leader(self, *, within_s: float = 30.0, besides: Sequence[str] = ()) -> Status:
        """Wait for a leader that a quorum has confirmed, ignoring the nodes in ``besides``, and return its status."""

        async def look() -> Status | None:
            found = await self.statuses()
            leading = [status for node, status in found.items() if node not in besides and status["confirmed"]]
            return max(leading, key=lambda status: int(status["term"]), default=None)

        return await self._wait(look, within_s, "a leader")

    async def ready(self, *, within_s: float = 30.0, besides: Sequence[str] = ()) -> Status:
        """Wait for a leader that has activated every resource, and return its status."""

        async def look() -> Status | None:
            status = await self.leader(within_s=within_s, besides=besides)
            resources = status["resources"].values()
            return status if all(resource["activation"] == "active" for resource in resources) else None

        return await self._wait(look, within_s, "a leader with every resource active")

    async def release(self, *, within_s: float = 60.0) -> Status:
        """End the hold that follows a restore or forced recovery, and then do as :meth:`ready` does."""
        await self.leader(within_s=within_s)
        async with self.client() as client:
            await client.release_cluster(timeout_s=within_s)
        return await self.ready(within_s=within_s)

    async def caught_up(self, index: int, *nodes: str, within_s: float = 30.0) -> None:
        """Wait until these nodes, or all, have applied everything up to ``index``."""

        async def look() -> bool:
            found = await self.statuses()
            return all(node in found and found[node]["applied_index"] >= index for node in nodes or self.nodes)

        await self._wait(look, within_s, f"index {index} applied")

    async def _wait[T](self, look: Callable[[], Awaitable[T | None]], within_s: float, what: str) -> T:
        try:
            return await until(look, within_s=within_s, what=what)
        except CheckFailed as error:
            raise CheckFailed(error.message, tried=self._diagnostics()) from None

    def _diagnostics(self) -> list[str]:
        """One diagnostic line per node."""
        lines = []
        for node in self.nodes:
            process = self.processes.get(node)
            code = None if process is None else process.poll()
            stands = "never started" if process is None else "runs" if code is None else f"ended with {code}"
            last = "" if process is None else self.last_line(node)
            lines.append(f"{node} {stands}; last line of {self.log_path(node)}: {last or '(empty)'}")
        return lines


def read_log_lines(path: Path) -> list[dict[str, Any]]:
    """Parse a node's JSON log. Other lines, such as a traceback, become ``{"event": line}``."""
    found: list[dict[str, Any]] = []
    for line in path.read_text(encoding="utf-8", errors="replace").splitlines():
        try:
            row = json.loads(line)
        except ValueError:
            row = None
        found.append(row if isinstance(row, dict) else {"event": line})
    return found
