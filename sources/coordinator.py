"""Runs a relay for each source while this node leads, and reports their state."""

import asyncio
from collections import Counter
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from functools import partial
from typing import Any, NamedTuple

from ..api.service import NodeService
from ..api.status import RefusedRow, SourceStatus
from ..base.errors import Busy
from ..base.logs import get_logger
from ..base.units import SECOND
from ..base.values import encodable
from ..outbox.dispatch.calls.runtime import LoopRuntime
from ..outbox.dispatch.sources import Dispatching, Leadership
from ..outbox.state.codec import TIME_NS_MAX
from ..outbox.state.machine import OutboxMachine
from ..raft.core.entry import Entry
from ..raft.core.events import RoleChange
from ..raft.node.loop import RaftLoop
from ..raft.node.observers import LoopObserver
from .agreement.events import new_rows_key
from .agreement.exchange import Exchange
from .agreement.gate import AgreementGate
from .agreement.store import CounterpartStore
from .cancellations import WAIT_S, Cancellations
from .health import SourceHealth
from .kept import KeptRows
from .late_rows import LateRows, Written
from .relay import Relay, RelayProgress
from .restoration import Restoration
from .reused_rows import ReusedRows
from .submitter import BatchSubmitter
from .table import Owner, Row, Table, qualified

_LOG = get_logger("fencepost.sources")

LAST_STAMP_S = 0.5
"""How long a planned stop waits for the sources to record how far the log has got."""


class Source(NamedTuple):
    kind: str
    connect: Callable[[], Table]
    wait_for_cancellations: bool = False
    keep_ns: int = 0


class SourceCoordinator(LoopObserver):
    """Starts and stops the relays. It implements ``Relays``, which documents those methods.

    Relays have their own thread, because effect handlers may block the node's loop or the effects loop.
    """

    def __init__(
        self,
        sources: Mapping[str, Source],
        cluster_id: str,
        effects: Dispatching,
        service: NodeService,
        loop: RaftLoop,
        machine: OutboxMachine,
        records: CounterpartStore,
    ) -> None:
        self.records = records
        self._gate = AgreementGate(records, self)
        effects.set_gate(self._gate)
        self.halt, self.may_halt = self._gate.halt, self._gate.may_halt
        self.sources: dict[str, Source] = {}
        self._cluster_id = cluster_id
        self._effects = effects
        self._service = service
        self._loop = loop
        self._machine = machine
        self._cancellations: dict[str, Cancellations] = {}
        """By source, for the current term. They outlast a relay that a reload restarts."""
        self._dated: dict[str, Written] = {}
        """When and in which source each operation id was cancelled. The :class:`LateRows` of all sources share it."""
        self._runtime: LoopRuntime | None = None
        self._tenure: Leadership | None = None
        self._restoration: Restoration | None = None
        self._reloads_seen = -1
        self._known_effects: set[str] = set()
        self._running: dict[str, tuple[Relay, SourceHealth]] = {}
        self._relayed_before: Counter[str] = Counter()
        self.redefine(sources)

    def redefine(self, sources: Mapping[str, Source | None]) -> None:
        """Add or replace sources; a value of None removes the source. Interrupting a running relay is always safe."""
        for name, source in sources.items():
            self._stop(name)
            if source is None:
                del self.sources[name]
                self._cancellations.pop(name, None)
            else:
                self.sources[name] = source
        self._gate.redefine(list(self.sources), [name for name, each in self.sources.items() if each.keep_ns])
        self._gate.cleared_ns, self._gate.late_source = 0 if self.sources else TIME_NS_MAX, ""

    def role_changed(self, change: RoleChange) -> None:
        if change.leader and not self._gate.first_term:
            self._gate.first_term = change.term

    def applied(self, entries: list[Entry], results: list[Any]) -> None:
        if self._tenure is self._effects.acting:
            for cancellations in self._cancellations.values():
                cancellations.applied(entries, results)
            for relay, _ in self._running.values():
                if relay.exchange.endings.applied(entries, results):
                    self.runtime.run(relay.wake, _ended)

    def before_turn_ends(self, now: int) -> None:
        if not self.sources:
            return
        # Start the relays' loop now. It needs file descriptors, and the process may have none left when it is elected.
        _ = self.runtime
        tenure, reloads = self._effects.acting, self._effects.reloads
        if tenure is not self._tenure or not self._gate.unread:
            self._restoration = None
        if tenure is not self._tenure:
            self.stopped()
            self._tenure = tenure
            self._cancellations.clear()
            self._dated.clear()
            self._gate.cleared_ns, self._gate.late_source = 0, ""
        if tenure is None or tenure.hold:
            return
        if reloads != self._reloads_seen:
            self._reloads_seen = reloads
            defined = self._effects.defined_effects
            effects = {qualified(name, effect) for name, each in defined.items() for effect in each}
            # Restart the relays, which then retry the rows that were refused for an unknown effect.
            if effects != self._known_effects:
                self._known_effects = effects
                self.stopped()
        for name in self.sources:
            if name not in self._running:
                self._start(name, tenure)
        self._clear_scheduled(tenure, now)

    def _clear_scheduled(self, tenure: Leadership, now: int) -> None:
        """Let the scheduled commands start that were due at every source's last read. Ask for reads if more are due."""
        cleared_ns, late = TIME_NS_MAX, ""
        for name, each in self._cancellations.items():
            read_ns = each.read_ns  # Read it only once, because the relay's thread may change it.
            # Start the wait when the source fails, so that a command due later in the outage need not wait again.
            failing = self.relay(name).progress.state == "unavailable" and not self.sources[name].wait_for_cancellations
            if each.awaited_since is None and (failing or tenure.has_come_due(read_ns)):
                each.awaited_since = now
                self.runtime.run(self.relay(name).wake, _ended)
            waited_ns = 0 if each.awaited_since is None else now - each.awaited_since
            is_late = waited_ns >= WAIT_S * SECOND  # A shorter wait is normal for a busy database.
            if not is_late or self.sources[name].wait_for_cancellations:
                cleared_ns, late = min(cleared_ns, read_ns), name if is_late else late
        if cleared_ns > self._gate.cleared_ns and tenure.has_come_due(self._gate.cleared_ns):
            self._loop.wake()
        self._gate.cleared_ns, self._gate.late_source = cleared_ns, late

    def unkept_from_ns(self, succeeded: bool) -> int:
        relays = (relay for name, (relay, _) in self._running.items() if self.sources[name].keep_ns)
        keepers = (each.exchange.endings for each in relays if each.progress.state != "unavailable")
        waits = (each.wait for each in keepers if each.is_behind)
        return min((each.unkept_from_ns(succeeded, self._loop.wake) for each in waits), default=TIME_NS_MAX)

    def were_read_since(self, time_ns: int) -> bool:
        waiting = [
            relay
            for name, (relay, _) in self._running.items()
            if max(self._cancellations[name].read_ns, relay.exchange.tried_ns) < time_ns
        ]
        for relay in waiting:
            self.runtime.run(relay.wake, _ended)
        return not waiting and len(self._running) == len(self.sources)

    def servers(self) -> dict[str, str]:
        servers = dict.fromkeys(self.sources, "")
        for name, (relay, _) in self._running.items():
            is_compared, servers[name] = relay.exchange.is_compared, relay.exchange.server
            if is_compared and not servers[name]:
                del servers[name]
        return servers

    def is_current(self, name: str, since_ns: int) -> bool:
        if name not in self._running:
            return False
        relay, exchange = self.relay(name), self.relay(name).exchange
        is_read = exchange.is_compared and self._cancellations[name].read_ns >= since_ns
        server, asked_ns = relay.address.latest
        return is_read and (not exchange.server or (asked_ns >= since_ns and server in ("", exchange.server)))

    def has_address(self, name: str, since_ns: int) -> bool:
        return self.is_current(name, since_ns) and bool(self.relay(name).address.latest.server)

    def has_delivered(self, name: str) -> bool:
        return name in self._cancellations and bool(self._cancellations[name].read_ns)

    def has_cancellation(self, operation_id: str) -> bool:
        return any(operation_id in each.notes for each in self._cancellations.values())

    def is_unavailable(self, name: str) -> bool:
        return name in self._running and self.relay(name).progress.state == "unavailable"

    def refresh(self, name: str) -> None:
        if name in self._running:
            self.runtime.run(self.relay(name).refresh, _ended)

    def were_drained_since(self, time_ns: int) -> bool:
        waiting = [relay for relay, _ in self._running.values() if relay.progress.drained_ns < time_ns]
        for relay in waiting:
            self.runtime.run(relay.wake, _ended)
        return not waiting

    def stopped(self) -> None:
        for name in list(self._running):
            self._stop(name)

    def _stop(self, name: str) -> None:
        if name in self._running:
            relay, _ = self._running.pop(name)
            relay.stop.cancel()
            self._relayed_before[name] += relay.progress.relayed

    @property
    def runtime(self) -> LoopRuntime:
        """The relays' thread, started on first use."""
        if self._runtime is None:
            loop = asyncio.get_running_loop()
            new_loop = type(loop) if type(loop).__module__ == "uvloop" else asyncio.new_event_loop
            # Virtual time would not wait for a thread, so a simulated run would not repeat.
            self._runtime = LoopRuntime(loop, loop if getattr(loop, "simulated", False) else None, new_loop=new_loop)
        return self._runtime

    def _start(self, name: str, tenure: Leadership) -> None:
        loop = asyncio.get_running_loop()
        owner = Owner(self._cluster_id, tenure.token.incarnation, tenure.token.term)
        source, records, now_ns = self.sources[name], self.records, self._effects.now_ns
        no_repeat, submissions = partial(self._gate.why_no_repeat, name), self._service.submissions
        parts = tenure, self._loop, self._machine, submissions
        if name not in self._cancellations:
            late = LateRows(name, self._machine, tenure.token, self._dated)
            self._cancellations[name] = Cancellations(
                name, *parts, no_repeat, lambda: new_rows_key(name) in records.applied, late
            )
        cancellations = self._cancellations[name]
        submitter = BatchSubmitter(
            self._service,
            now_ns,
            lambda: tenure.authority.valid() and not self._gate.halt(),
            cancellations.why_refused,
            partial(self._awaits_other_sources, cancellations),
        )
        restoration = Restoration(tenure, self._loop, self._machine, self._gate)
        if name in self._gate.unread:
            restoration = self._restoration = self._restoration or restoration
        kept = KeptRows(name, restoration, self._loop, submissions, cancellations)
        exchange = Exchange(name, source.keep_ns, records, tenure, self._gate, kept)
        helpers = submitter, cancellations, exchange, ReusedRows(records, tenure)
        relay = Relay(name, source.connect, owner, self._known_effects, *helpers, loop)
        self._running[name] = relay, SourceHealth(name, relay.progress, now_ns(), exchange)
        self.runtime.run(relay.run, _ended)

    def _awaits_other_sources(self, own: Cancellations, rows: Iterable[Row]) -> bool:
        """Whether a row that looks like a repeat must wait, because another source may hold an unread cancellation.

        The source with the oldest read waits for nobody, so two sources never wait for each other.
        """
        behind = [name for name in self._running if self._cancellations[name].read_ns < own.read_ns]
        if not behind or self._effects.now_ns() >= own.read_ns + WAIT_S * SECOND:
            return False
        if not any(map(own.late.may_turn_out_late, rows)):
            return False
        awaited = [name for name in behind if not self.is_unavailable(name)]
        for name in awaited:
            self.runtime.run(self.relay(name).wake, _ended)
        return bool(awaited)

    async def stamp_before_stop(self) -> None:
        """Store the last endings and new stamps. Stamps are skipped if they would delay a successor that has work."""
        stamps = not self.records.activity()[0] or self._loop.is_sole_voter()
        with suppress(TimeoutError):
            async with asyncio.timeout(LAST_STAMP_S):
                for relay, _ in list(self._running.values()):
                    relay.exchange.hurry = stamps
                    while (
                        relay.progress.state != "unavailable"
                        and not relay.stop.done()
                        and (not await relay.exchange.is_complete() if stamps else relay.exchange.endings.is_behind)
                    ):
                        self.runtime.run(relay.wake, _ended)
                        await asyncio.sleep(LAST_STAMP_S / 100)

    def relay(self, name: str) -> Relay:
        if name not in self._running:
            raise Busy(f"source {name!r} is not being relayed: nothing was done", next_step="retry")
        return self._running[name][0]

    def health(self) -> dict[str, SourceHealth]:
        return {name: health for name, (_, health) in self._running.items()}

    def status(self) -> dict[str, SourceStatus]:
        return {name: self._status(name, source) for name, source in self.sources.items()}

    def _status(self, name: str, source: Source) -> SourceStatus:
        _, health = self._running.get(name, (None, None))
        idle_state = "follower" if self._effects.token is None else "waiting"
        if idle_state == "waiting" and self.records.directory.identity.is_held:
            idle_state = "held"
        progress = health.progress if health else RelayProgress(idle_state)
        survey = progress.survey
        return SourceStatus(
            kind=source.kind,
            state=progress.state,
            backlog=survey.backlog if survey else None,
            oldest_s=max(survey.oldest_s, 0.0) if survey else None,
            refused=survey.refused if survey else None,
            scheduled=survey.scheduled if survey else None,
            next_due_ns=round(survey.next_due_s * 1000) * 10**6 if survey and survey.next_due_s else None,
            refused_rows=[refused_row(*row) for row in survey.refused_rows] if survey else [],
            relayed=self._relayed_before[name] + progress.relayed,
            last_error=progress.last_error,
            health=health.reading(self._effects.now_ns()) if health else None,
        )

    async def close(self) -> None:
        if self._runtime is not None:
            await self._runtime.close()


def _ended(result: None, error: BaseException | None) -> None:
    if isinstance(error, Exception):
        _LOG.error("relay_failed", exc_info=error)


def refused_row(row_id: int, *texts: object) -> RefusedRow:
    return RefusedRow(row_id, *(encodable(str(text)) for text in texts))
