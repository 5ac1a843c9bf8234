"""Five processes of a program that embeds a node and calls ``serving.serve``."""

import asyncio
import json
import signal
import sys
from contextlib import closing
from functools import partial
from pathlib import Path
from typing import Any

from ....base.errors import CheckFailed
from ....testing.cluster.local import POLL_S, Status, free_peer_addresses
from ..nodes import LocalCluster
from ..servers import child_command

NODES = ("n1", "n2", "n3", "n4", "n5")
WITHIN_S = 60.0
"""The bound of every wait for the cluster."""
_SETTINGS = """
[raft]
heartbeat = "100ms"
election_timeout = "500ms"

[snapshots]
entries = {snapshot_entries}
retained = 5
"""
_TRANSIENT = {"NO_LEADER", "NO_ENDPOINT", "BUSY", "LEADERSHIP_LOST", "OUTCOME_UNKNOWN", "TRANSPORT_FAILED"}
_NOT_ADMITTED = {"COMMAND_INVALID", "FIELD_UNKNOWN"}


class Unanswered(Exception):
    """A request has failed in a way that faults explain. It may have taken effect."""


class Refused(Unanswered):
    """The cluster has not admitted the command's kind or one of its fields. This request has had no effect."""


class Programs(LocalCluster):
    """Runs ``module`` on every node. ``prelude`` is Python that runs first; tests plant faults with it."""

    def __init__(
        self, folder: Path, module: str, *, prelude: str = "", snapshot_entries: int = 30, definitions: str = ""
    ) -> None:
        settings = _SETTINGS.format(snapshot_entries=snapshot_entries)
        super().__init__(folder, nodes=NODES, definitions=settings + definitions)
        self.snapshot_entries = snapshot_entries
        self.releases = dict.fromkeys(NODES, 1)
        """The release of the program at each node's next start."""
        self.launching = False
        """True while processes start. A workload should slow down meanwhile, to leave the processor to them."""
        addresses = free_peer_addresses(NODES, reserved=self._reserved)
        self._ports = {node: int(address.rpartition(":")[2]) for node, address in addresses.items()}
        self._source = f"{prelude}\nfrom {module} import main\nmain()"
        self._should_run: set[str] = set()

    def state_folder(self, node: str) -> Path:
        return self.folder / f"{node}-state"

    def start(self, *nodes: str) -> None:
        for node in nodes or self.nodes:
            (state := self.state_folder(node)).mkdir(exist_ok=True)
            options = [f"--state={state}", f"--port={self._ports[node]}", f"--release={self.releases[node]}"]
            self.commands[node] = tuple(child_command([sys.executable, "-P", "-c", self._source, *options]))
            super().start(node)
            self._should_run.add(node)

    async def launch(self, *nodes: str) -> None:
        """Start these nodes, by default all, and wait until they answer. They may still have to catch up."""
        self.launching = True
        self.start(*nodes)
        for node in nodes or self.nodes:
            await self._wait(partial(self.status, node), WITHIN_S, f"the start of {node}")
        self.launching = False

    def signal(self, number: int, *nodes: str) -> None:
        self._check_running()
        if number in (signal.SIGKILL, signal.SIGTERM):
            self._should_run -= set(nodes)
        super().signal(number, *nodes)

    async def stop_cleanly(self, *nodes: str) -> None:
        for node, code in (await self.stop(*nodes, within_s=WITHIN_S)).items():
            if code:
                raise CheckFailed(f"{node} exited with {code} after SIGTERM: {self.last_line(node)}")

    async def watch(self) -> None:
        """Run until cancelled. Raises :class:`CheckFailed` if a node ends by itself."""
        while True:
            self._check_running()
            await asyncio.sleep(POLL_S)

    def _check_running(self) -> None:
        if ended := sorted(self._should_run - set(self.running())):
            raise CheckFailed("; ".join(f"{node} ended by itself: {self.last_line(node)}" for node in ended))

    def events(self, name: str, *nodes: str) -> list[dict[str, Any]]:
        """The lines with this event in the logs of these nodes, by default all."""
        return [line for node in nodes or self.nodes for line in self.log_lines(node) if line["event"] == name]

    def errors(self) -> list[str]:
        """The logged errors that no fault explains. A later snapshot may have hidden their consequences."""
        return [
            f"{node} logged {line}"
            for node in self.nodes
            for line in self.log_lines(node)
            if line.get("level", "error") == "error" and not self._is_expected(line)
        ]

    def _is_expected(self, error: dict[str, Any]) -> bool:
        reason = error.get("reason", "")
        return "waits for a copy" in reason and "differs" not in reason

    async def status(self, node: str) -> Status | None:
        await asyncio.sleep(0.1)  # Faster polling would cost five nodes more than their workload does.
        return await super().status(node)

    async def ask(self, node: str, request: dict[str, Any], *, within_s: float) -> Any:
        """The program's answer. Raises :class:`Unanswered`, or :class:`CheckFailed` for an unexpected error."""
        try:
            async with asyncio.timeout(within_s):
                reader, writer = await asyncio.open_connection("127.0.0.1", self._ports[node])
                with closing(writer):
                    writer.write(json.dumps(request).encode() + b"\n")
                    response = json.loads(await reader.readuntil())
        except (OSError, asyncio.IncompleteReadError) as error:
            raise Unanswered from error
        if "result" in response:
            return response["result"]
        if response["error"] in _TRANSIENT:
            raise Unanswered
        if response["error"] in _NOT_ADMITTED and "uses" in request:
            raise Refused
        raise CheckFailed(f"{node} answered {request} with {response['error']}: {response['message']}")
