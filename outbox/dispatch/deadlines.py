"""Proposes entries when a deadline passes or a retention period ends.

The replicated state only sees time through entries, so an idle leader has to append one when something is due.
"""

import heapq
from collections.abc import Iterable

from ...base.logs import get_logger
from ...base.token import FencingToken
from ..state.codec import SUSPENDED, TIME_NS_MAX, Expiry, OutboxEntry, Retention, Tick
from ..state.command_state import CommandState
from ..state.machine import OutboxMachine
from ..state.record import AT_REST, TERMINAL, CommandRecord
from .proposing import NodeLoop, propose
from .scans import drop_outdated

_LOG = get_logger("fencepost.effects")
_FREE = (CommandState.COMMITTED, CommandState.RETRY_WAIT)

EXPIRED_AT_ONCE = 256
"""The most commands in one expiry entry."""
FORGETTING_PAUSE_NS = 60 * 1_000_000_000
"""An idle leader waits this long before it forgets commands, so that one entry forgets many.

If the retention is short, the delay is shorter too.
"""


class Deadlines:
    """Watches the commands' deadlines and the retention during one term of leadership."""

    def __init__(self, machine: OutboxMachine, token: FencingToken, node_loop: NodeLoop) -> None:
        self._machine = machine
        self._token = token
        self._node_loop = node_loop
        self._deadlines: list[tuple[int, int]] = []
        """Heap of (deadline, index)."""
        self._uncleared: list[tuple[int, int, int]] = []
        """Heap of (not-before time, deadline, index), for overdue commands that a source may have cancelled in time.

        A dead letter would ignore that cancellation, and a redrive would then execute it.
        """
        self._overdue: dict[int, CommandRecord] = {}
        """Commands past their deadline whose attempt is running or whose expiry is not yet applied."""
        self._retention: Retention | None = None
        """What this leader last decided the cluster's retention should be."""
        self._proposed = False
        """Whether an entry proposed here is not yet applied. Only one such entry is in flight at a time."""

    def watch(self, commands: Iterable[CommandRecord]) -> None:
        for command in commands:
            if command.deadline_ns:
                heapq.heappush(self._deadlines, (command.deadline_ns, command.index))
                drop_outdated(self._deadlines, command.index, self._has_ended)

    def _has_ended(self, item: tuple[int, int]) -> bool:
        command = self._machine.by_index.get(item[1])
        return command is None or command.state in TERMINAL

    def settle(self, configured: Retention) -> None:
        """Propose this node's configured retention, unless expiry by age has to be suspended.

        While clocks disagree, cluster time follows the earlier one and may later jump forward. Commands finished
        in between would then look old, and be forgotten early. So nothing expires by age until a full window after
        the clocks agree. The suspension is in the log, where the next leader finds it.
        """
        if self._retention == configured or not self._node_loop.knows_time():
            # The retention is already right, or the time is not known yet. Once right it stays right, because the
            # clocks' uncertainty never grows within a term.
            return
        current, now_ns = self._retention or self._machine.retention, self._node_loop.cluster_time_ns()
        window_ns = configured.window_ns
        if 0 < window_ns < TIME_NS_MAX:
            if self._node_loop.time_uncertainty_ns() > min(window_ns // 16, FORGETTING_PAUSE_NS):
                window_ns = SUSPENDED
            elif current.window_ns == SUSPENDED:
                window_ns += SUSPENDED + now_ns
            elif current.window_ns > SUSPENDED + now_ns:
                window_ns = min(current.window_ns, SUSPENDED + now_ns + window_ns)
        wanted = self._retention = configured._replace(window_ns=window_ns)
        if current != wanted:
            self._propose(wanted)
            if window_ns == SUSPENDED:
                _LOG.warning("retention_suspended", next_step="synchronise the clocks (NTP)")

    @property
    def uncleared_ns(self) -> int:
        """The earliest not-before time of a command whose expiry waits for the sources to be read, or 0."""
        return self._uncleared[0][0] if self._uncleared else 0

    def pump(self, cluster_time_ns: int, cleared_ns: int) -> int:
        """Propose what is due. Returns the cluster time at which more is due, or 0."""
        if self._proposed:
            return 0  # An entry is in flight. This method is called again when that entry is applied.
        # Take only as many commands as fit in one entry, because a hundred thousand commands may share a deadline.
        for _ in range(EXPIRED_AT_ONCE):
            if 0 < self.uncleared_ns <= cleared_ns:
                heapq.heappush(self._deadlines, heapq.heappop(self._uncleared)[1:])
            if not self._deadlines or self._deadlines[0][0] > cluster_time_ns:
                break
            deadline_ns, index = heapq.heappop(self._deadlines)
            command = self._machine.by_index.get(index)
            if command is not None and command.not_before_ns > cleared_ns:
                heapq.heappush(self._uncleared, (command.not_before_ns, deadline_ns, index))
            elif command is not None:
                self._overdue[index] = command
        next_ns = self._deadlines[0][0] if self._deadlines else 0
        if 0 < self.uncleared_ns <= cleared_ns:
            next_ns = cluster_time_ns
        if self._overdue:
            self._expire()
        forgetting_ns = self._machine.next_forgetting_ns()
        if forgetting_ns and not self._proposed:
            if forgetting_ns > self._machine.cluster_time_ns:
                forgetting_ns += min(self._machine.retention.window_ns // 16, FORGETTING_PAUSE_NS)
            if forgetting_ns <= cluster_time_ns:
                self._propose(Tick())
            else:
                next_ns = min(next_ns, forgetting_ns) if next_ns else forgetting_ns
        return next_ns

    def _expire(self) -> None:
        by_resource: dict[str, list[int]] = {}
        for index, command in list(self._overdue.items()):
            # Stop watching a command that has ended, or whose deadline a redrive has cleared.
            if command.state in AT_REST or not command.deadline_ns:
                del self._overdue[index]
            elif command.state in _FREE:
                by_resource.setdefault(command.resource, []).append(index)
        for resource, indexes in by_resource.items():
            self._propose(Expiry(resource, self._token, indexes[:EXPIRED_AT_ONCE]))

    def _propose(self, entry: OutboxEntry) -> None:
        self._proposed = True
        propose(self._node_loop, entry, applied=self._applied)

    def _applied(self) -> None:
        self._proposed = False
        self._node_loop.wake()
