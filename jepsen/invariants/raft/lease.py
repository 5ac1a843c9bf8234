"""No deposed leader still holds its lease when a new leader is elected (thesis section 6.4.1).

``Raft.holds_lease`` makes exceptions: for an election timeout after a voter's restart, after a forced campaign, and
after a leadership transfer. It also does not allow for clock drift. The stricter lease that is used for reads has no
such exceptions.
"""

from copy import copy

from ....raft.core.events import Actions, Campaign, Event, Role
from ....raft.core.invariants import Summary
from ....raft.core.messages import Message, TimeoutNow
from ....raft.core.read_index import lease_allows_reads
from ..ledger import Ledger
from ..observed import Leadership, ObservedNode
from ..property import DiskFate, Property

_MILLION = 1_000_000


class Lease(Property):
    name = "lease"

    def __init__(self, ledger: Ledger) -> None:
        super().__init__(ledger)
        self._told: dict[int, str] = {}
        """The target of a leadership transfer, by term."""
        self._exempt_until_ns = 0
        self._timeout_ns = 0

    def started(self, node: ObservedNode) -> None:
        options = node.raft.options
        self._timeout_ns = max(self._timeout_ns, options.election_timeout)
        if not options.lease_reads:
            self._exempt()  # Without lease reads, a restarted node may vote while a leader's lease still runs.

    def disk_changed(self, node: ObservedNode, fate: DiskFate) -> None:
        self._exempt()

    def special(self, node: ObservedNode, before: Summary, event: Event, actions: Actions) -> None:
        if type(event) is Campaign:
            self._exempt()

    def said(self, node: ObservedNode, to: str, message: Message) -> None:
        if type(message) is TimeoutNow:
            self._told[message.term] = to

    def _exempt(self) -> None:
        """Suspend the check after an event that lets a voter vote while the old leader's lease still runs. The
        suspension lasts two election timeouts, to allow for slow clocks.
        """
        self._exempt_until_ns = self.ledger.now_ns + 2 * self._timeout_ns

    def elected(self, node: ObservedNode, leadership: Leadership) -> None:
        deposed = [
            other
            for other in self.ledger.nodes.values()
            if other.up and other.raft.role is Role.LEADER and other.raft.current_term < leadership.term
        ]
        for other in deposed:
            raft = copy(other.raft)
            raft.now = max(raft.now, other.node.clock.monotonic_ns())
            if lease_allows_reads(raft):
                raise self.broken(f"{node} begins to lead term {leadership.term} while {other} serves lease reads")
        if not node.raft.options.check_quorum or self.ledger.now_ns < self._exempt_until_ns:
            return
        rates = [each.node.host.rate_ppm for each in self.ledger.nodes.values() if each.up]
        drift = max(rates) - min(rates)
        for other in deposed:
            raft = other.raft
            if raft.current_term in self._told:
                continue
            now = other.node.clock.monotonic_ns()
            left_ns = raft.options.election_timeout * drift // _MILLION + (1 if drift else 0)
            if raft.holds_lease(now) and raft.holds_lease(now + 2 * left_ns):
                raise self.broken(
                    f"{node} begins to lead term {leadership.term} while {other} holds the lease of term "
                    f"{raft.current_term}, at {now} by its clock, with the contact of a quorum at {raft.quorum_contact}"
                )
