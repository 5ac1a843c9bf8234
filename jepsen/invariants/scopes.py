"""The safety properties of scopes. The checks compare the log, the leaders' replies and the holders' actions, using the
simulator's true time instead of any node's clock.
"""

from typing import Any

from ...base.units import MILLISECOND
from ...client.holder import Leader
from ...client.lease import DRIFT, LeaseState
from ...leases.state.codec import Revoke, decode
from ...leases.state.machine import Changed
from ...leases.state.protocol import LeaseStatus, lease_key, session_hash
from ...leases.state.state import Lease
from ...leases.state.token import ScopeToken
from ...raft.core.entry import Entry
from ..sim.node import SimNode
from ..sim.observer import Observer
from ..sim.users.holders import Exchange
from ..sim.world import World
from .property import PropertyViolated

RISING = "a scope's tokens only rise"
ONE_HOLDER = "one holder a token"
FENCED = "no lower token is accepted after a higher one"
STARVES = "nobody starves"
EXCLUSIVE = "a holder stops before its scope passes on"
PROMISED = "a confirmed lease lasts its TTL"
CHECKPOINTS = "a successor gets the last checkpoint"


class ScopeProperties(Observer):
    def __init__(self, world: World) -> None:
        self._world = world
        self._ranks: dict[ScopeToken, int] = {}
        """The sequence number of each acquisition of a lease, by its token."""
        self._newest: dict[str, ScopeToken] = {}
        self._accepted: dict[str, ScopeToken] = {}
        self._saved: dict[str, bytes] = {}
        self._working: dict[tuple[str, str], Leader] = {}
        self._ended: set[tuple[str, str]] = set()
        self._granted: dict[tuple[str, str], Lease] = {}
        self._lines: dict[str, list[bytes]] = {}
        self._ttls_ns: dict[bytes, int] = {}
        self._promised_ns: dict[bytes, int] = {}
        self._taken_ns: dict[bytes, int] = {}
        self._index = 0
        self._restored = False

    def restored(self) -> None:
        """Record that the cluster was restored and lost part of its log. From now on, only the properties of tokens are
        checked.
        """
        self._restored = True

    # -- the cluster --------------------------------------------------------------------------------

    def on_applied(self, node: SimNode, entries: list[Entry], results: list[Any]) -> None:
        for entry, result in zip(entries, results, strict=True):
            if type(result) is not Changed or entry.index <= self._index or self._restored:
                continue
            self._index = entry.index
            if lease := result.created:
                self._lines.setdefault(lease.scope, []).append(lease.key)
                self._ttls_ns[lease.key] = int(lease.ttl_ms * MILLISECOND * (1 - DRIFT))
                self._taken_ns.pop(lease.key, None)
            if result.removed:
                self._removed(result.removed, entry)
            lease = result.promoted or result.created
            if lease and lease.token:
                self._granted[lease.scope, lease.token] = lease
                if self._lines[lease.scope][0] != lease.key:
                    raise PropertyViolated(STARVES, f"{lease} overtook an earlier contender")

    def _removed(self, lease: Lease, entry: Entry) -> None:
        self._lines[lease.scope].remove(lease.key)
        self._ended.add((lease.scope, lease.token))
        leader = self._working.get((lease.scope, lease.token))
        if leader is not None and leader.expires_in_s > 0:
            raise PropertyViolated(EXCLUSIVE, f"{lease} ended while its holder counted on {leader.expires_in_s} s")
        if not isinstance(decode(entry), Revoke):
            self._taken_ns[lease.key] = self._world.now_ns
            self._check_promise(lease.key)

    def replied(self, exchange: Exchange, body: Any) -> None:
        if exchange.method not in ("lease.grant", "lease.keep_alive") or self._restored:
            return
        refused = {report[0] for report in body["leases"] if report[1] not in (LeaseStatus.HELD, LeaseStatus.WAITING)}
        for number, *_ in exchange.parameters["leases"]:
            if number not in refused:
                key = lease_key(session_hash(exchange.parameters["session"]), number)
                self._promised_ns[key] = max(self._promised_ns.get(key, 0), exchange.arrived_ns + self._ttls_ns[key])
                self._check_promise(key)

    def _check_promise(self, key: bytes) -> None:
        if key in self._taken_ns and (early_ns := self._promised_ns.get(key, 0) - self._taken_ns[key]) > 0:
            raise PropertyViolated(PROMISED, f"lease {key.hex()} ended {early_ns / MILLISECOND:g} ms early")

    # -- holders ------------------------------------------------------------------------------------

    def began(self, leader: Leader) -> int:
        """Record that a holder has acquired a lease, and return the sequence number of that acquisition."""
        token, scope = leader.token, leader.scope
        if token in self._ranks:
            raise PropertyViolated(ONE_HOLDER, f"{token!r} was acquired twice")
        if token < self._newest.get(scope, token):
            raise PropertyViolated(RISING, f"{token!r} was acquired after {self._newest[scope]}")
        if leader.checkpoint < self._saved.get(scope, b"") and not self._restored:
            raise PropertyViolated(CHECKPOINTS, f"{token!r} got {leader.checkpoint!r}, not {self._saved[scope]!r}")
        self._newest[scope] = token
        self._working[scope, str(token)] = leader
        return self._ranks.setdefault(token, len(self._ranks))

    def works(self, leader: Leader) -> None:
        if (leader.scope, str(leader.token)) in self._ended and leader.state is not LeaseState.LOST:
            raise PropertyViolated(EXCLUSIVE, f"{leader} has not noticed that its lease has ended")
        if not self._restored:
            lease = self._granted[leader.scope, str(leader.token)]
            excess_ns = self._world.now_ns + leader.expires_in_s * 1e9 - self._promised_ns[lease.key]
            if excess_ns > lease.ttl_ms * MILLISECOND * DRIFT:
                raise PropertyViolated(EXCLUSIVE, f"{leader} counts on {excess_ns / 1e9:g} s that nobody confirmed")

    def saved(self, scope: str, checkpoint: bytes) -> None:
        """Record a saved checkpoint.

        The caller must choose values that sort in the order in which they were written.
        """
        self._saved[scope] = max(checkpoint, self._saved.get(scope, b""))

    def stopped(self, leader: Leader) -> None:
        del self._working[leader.scope, str(leader.token)]

    def accepted(self, token: ScopeToken) -> None:
        before = self._accepted.get(token.scope, token)
        if self._ranks[token] < self._ranks[before]:
            raise PropertyViolated(FENCED, f"{token!r} was accepted after {before}")
        self._accepted[token.scope] = token
