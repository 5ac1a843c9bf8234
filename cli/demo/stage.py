"""The cluster, payments database and client that a scenario acts on."""

import asyncio
from collections.abc import AsyncIterator, Iterable, Sequence
from contextlib import aclosing, asynccontextmanager, nullcontext, suppress
from pathlib import Path

from rich.console import Group, RenderableType
from rich.padding import Padding
from rich.progress_bar import ProgressBar
from rich.table import Table

from ...api.commands import CommandDetail, GetCommand
from ...api.status import GetStatus, Status
from ...base.errors import FencepostError
from ...raft.reports import Consistency
from ...resources.common.ledger.audit import read_ledger
from ...resources.common.ledger.records import Refusal
from ...testing.cluster.local import QUESTION_TIMEOUT_S, NodeProcesses, until
from ...testing.cluster.network import LocalNetwork
from ..app import in_background
from ..output import token_text
from .narrator import Narrator
from .payments import DEFINITIONS, LEDGER_FILE, RESOURCE, Payment, Payments
from .viewer import Viewer

WATCH_S = 0.2
_STYLES = {"frozen": "cyan", "killed": "red", "cut off": "red", "stopped": "yellow"}


class Stage:
    def __init__(self, folder: Path, nodes: int, seed: int, narrator: Narrator, command: Sequence[str] | None) -> None:
        self.folder = folder
        self.narrator = narrator
        self.seed = seed
        self.cluster = NodeProcesses(
            folder, nodes=[f"n{number + 1}" for number in range(nodes)], definitions=DEFINITIONS, command=command
        )
        self._network = LocalNetwork(folder, self.cluster.peers)
        self.payments: Payments
        self._conditions = dict.fromkeys(self.cluster.nodes, "starting")
        self._seen: dict[str, Status] = {}
        self._viewer: Viewer | None = None

    @asynccontextmanager
    async def running(self, view: str | None = None) -> AsyncIterator[Stage]:
        """Start the nodes, and kill any that still run when the ``async with`` block ends.

        If ``view`` is given, open that part of the status page in a browser.
        """
        viewer = self._viewer = None if view is None else Viewer(self.narrator, self._healthy)
        page = viewer.serving(self.cluster) if viewer else nullcontext()
        async with page, self._network, self.cluster, self.cluster.client() as self._client:
            self.start()
            self.payments = Payments(self._client, self.folder, self.seed)
            async with aclosing(self.payments), in_background(self._watch()):
                if viewer:
                    await self.cluster.ready()
                    await viewer.invite(view or "")
                yield self

    async def pause(self) -> None:
        """Give someone who watches the page time to see the current state."""
        if self._viewer:
            await self._viewer.pause()

    def _healthy(self) -> list[str]:
        return [node for node, condition in self._conditions.items() if condition == "running"]

    # -- faults -------------------------------------------------------------------------------------

    def start(self, *nodes: str) -> None:
        self.cluster.start(*nodes)
        self._note("running", nodes or self.cluster.nodes)

    def kill(self, node: str) -> None:
        self.cluster.kill(node)
        self._note("killed", [node])

    def freeze(self, *nodes: str) -> None:
        self.cluster.freeze(*nodes)
        self._note("frozen", nodes)

    def thaw(self, *nodes: str) -> None:
        self.cluster.thaw(*nodes)
        self._note("running", nodes)

    def isolate(self, node: str) -> None:
        self._network.isolate(node)
        self._note("cut off", [node])

    def heal(self, node: str) -> None:
        self._network.heal()
        self._note("running", [node])

    async def stop(self, *nodes: str) -> dict[str, int]:
        """Send SIGTERM, and record and return the exit codes."""
        codes = await self.cluster.stop(*nodes)
        self._note("stopped", codes)
        for node, code in codes.items():
            self.payments.note("stopped", node=node, code=code)
        return codes

    def _note(self, condition: str, nodes: Iterable[str]) -> None:
        for node in nodes:
            self._conditions[node] = condition
            if self._viewer and condition != "running":
                self._viewer.disconnect(node)

    # -- observations ---------------------------------------------------------------------------------

    def others(self, node: str) -> list[str]:
        return [other for other in self.cluster.nodes if other != node]

    async def status(self, node: str) -> Status | None:
        found = await self.cluster.status(node)
        return None if found is None else GetStatus().parse_reply(found)

    async def ready(self, besides: Sequence[str] = ()) -> Status:
        return GetStatus().parse_reply(await self.cluster.ready(besides=besides))

    async def reached(self, state: str, node: str, payment: Payment) -> CommandDetail:
        """Wait until ``node`` has the payment in ``state``."""
        query = GetCommand(payment.operation_id, consistency=Consistency.STALE)

        async def look() -> CommandDetail | None:
            with suppress(FencepostError):
                found = await self._client.ask(
                    query, endpoint=self.cluster.endpoints[node], timeout_s=QUESTION_TIMEOUT_S
                )
                return found if found.state == state else None
            return None

        return await until(look, within_s=30, what=f"{payment.operation_id} {state} on {node}")

    async def in_ledger(self, payment: Payment) -> bool:
        operations = read_ledger(self.folder / LEDGER_FILE).operations
        return any(row.operation_id == payment.operation_id for row in operations)

    async def refusal(self, payment: Payment, *, within_s: float) -> Refusal | None:
        """Wait for the database to record that it refused a payment.

        Returns None after ``within_s`` without a record.
        """

        async def look() -> Refusal | None:
            refusals = read_ledger(self.folder / LEDGER_FILE).refusals
            return next((row for row in refusals if payment.operation_id in row.operations), None)

        with suppress(FencepostError):
            return await until(look, within_s=within_s, what="a refusal")
        return None

    async def elected(self, besides: Sequence[str] = (), *, first_effect: bool = True) -> Status:
        """Wait until a leader has activated every resource and has recorded the timings of its election."""
        status = await self.ready(besides)
        node, term = status.node_id, str(status.term)

        async def look() -> Status | None:
            found = await self.status(node)
            record = found.last_election if found is not None else None
            if record is None or record.token.term != term:
                return None
            done = not first_effect or any(stage.stage == "first-effect" for stage in record.stages)
            return found if done else None

        return await until(look, within_s=30, what=f"{node}'s first effect in term {term}")

    async def finish(self) -> None:
        """Wait for all answers and for every node to catch up, then stop the nodes."""
        await self.payments.finish()
        if self._viewer:
            await self._viewer.wait_until_done()
        await self.cluster.caught_up((await self.ready()).commit_index)
        await self.stop()

    def draw(self) -> RenderableType:
        """The live view: a row per node, and the client's progress."""
        nodes, progress = Table.grid(padding=(0, 3)), Table.grid(padding=(0, 3))
        for node, condition in self._conditions.items():
            role, fence = "", ""
            if (status := self._seen.get(node)) and condition in ("running", "frozen"):
                role = f"{'believes: ' if condition == 'frozen' else ''}{status.role} in term {status.term}"
                if (resource := status.resources[RESOURCE]).token:
                    fence = f"ledger {resource.activation}, token {token_text(resource.token)}"
            style = "bold" if role.startswith("leader") else _STYLES.get(condition)
            nodes.add_row(node, condition, role, fence, style=style)
        submitted, answered = self.payments.submitted, self.payments.answered
        bar = ProgressBar(total=max(submitted, 1), completed=answered, width=30)
        if submitted:
            progress.add_row("payments", bar, f"{answered} answered, {submitted - answered} pending")
        return Padding(Group(nodes, progress), (1, 0, 0, 3))

    async def _watch(self) -> None:
        """Poll the nodes for the live view. A frozen node keeps its last status."""
        while True:
            found = {node: GetStatus().parse_reply(each) for node, each in (await self.cluster.statuses()).items()}
            self._seen = {node: last for node, last in self._seen.items() if self._conditions[node] == "frozen"} | found
            await asyncio.sleep(WATCH_S)
