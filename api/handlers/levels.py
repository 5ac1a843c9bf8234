"""Sets a new cluster's feature level, and raises it to the floor or on request."""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Any

import msgspec

from ...base.errors import LeadershipLost
from ...base.logs import get_logger
from ...base.replies import Reply
from ...raft.core.entry import Entry, EntryKind, Snapshot
from ...raft.core.events import Refused
from ...raft.core.level import FIRST_VERSIONS, FLOOR_LEVEL, SUPPORTED_LEVEL, KnownLevels, UpgradeRefused
from ...raft.node.apply.cluster import Instances, RaiseLevel, encode_change, level_entry
from ...raft.node.calls import PendingCall, refused_as, require_leader, unknown
from ...raft.node.loop import RaftLoop
from ...raft.node.observers import LoopObserver
from ...raft.node.waiters.proposals import ProposalSink
from ..cluster import Upgrade, UpgradeCluster
from ..method import serves
from ..status import Peer

_LOG = get_logger("fencepost.node")


class _FirstEntry(RaiseLevel, frozen=True, omit_defaults=True):
    """The data of the no-op at index 1. The state machine reads only its level."""

    founder: str = ""


class FeatureLevels(LoopObserver):
    """Decides and raises the feature level.

    A new cluster's level is carried by the no-op at index 1, so it needs no extra entry and precedes every request.
    That level is ``initial_level``, or if that is 0, the highest that all voters support.

    No cluster runs below ``FLOOR_LEVEL`` under this version's leader, whatever ``initial_level`` or its log says.
    """

    def __init__(
        self,
        loop: RaftLoop,
        known: KnownLevels,
        *,
        initial_level: int,
        record: Callable[[int], None],
        founder: Callable[[], str],
        founded: Callable[[str], None],
        instances: Callable[[], Instances | None],
        links: Callable[[], Mapping[str, Peer]],
        leader_address: Callable[[str], str],
    ) -> None:
        """``record(level)`` durably stores the feature level in the data directory.

        ``founder`` names the founding in the first entry, if this node writes it, and ``founded`` gets the name in the
        first entry that is applied.
        ``instances`` returns the members' instance ids, which an entry that raises the level carries along.
        """
        self._loop = loop
        self._cluster = loop.applier.cluster
        self.known = known
        self._initial_level = initial_level
        self._record = record
        self._founder = founder
        self._founded = founded
        self._instances = instances
        self._links = links
        self._leader_address = leader_address
        self._follow()

    @property
    def level(self) -> int:
        """The level of the applied state."""
        return self._cluster.level

    def propose(self, data: bytes, timeout_s: float, reply: Reply[Any], answer: Callable[[bool], Any]) -> None:
        """Propose a ``CLUSTER`` entry for a call, and reply with ``answer(result)``, which may raise."""
        overdue = partial(unknown, "the change was committed", "run the command again")
        call = PendingCall(self._loop, reply, timeout_s, overdue)
        sink = call.contained_sink(ChangeCall(call, answer, self._leader_address))
        self._loop.propose_internal(EntryKind.CLUSTER, (data,), sink, (None,))

    def after_followers(self, reply: Reply[Any]) -> Reply[Any]:
        """Wrap ``reply`` so that a success is sent only once every follower has heard of the commit, or after three
        heartbeats."""
        loop, raft = self._loop, self._loop.raft
        heartbeat = raft.options.heartbeat_interval

        def check(body: Any, index: int, since: int) -> None:
            behind = any(each.match_index < index or each.contact_at <= since for each in raft.progress.values())
            if behind and loop.now() < since + 3 * heartbeat:
                loop.event_loop.call_later(heartbeat / 4e9, check, body, index, since)
            else:
                reply(body, None)

        return lambda body, error: reply(body, error) if error else check(body, raft.commit_index, loop.now())

    @serves(UpgradeCluster)
    def _upgrade(self, request: UpgradeCluster, reply: Reply[Upgrade]) -> None:
        require_leader(self._loop, self._leader_address)
        body = Upgrade(self.level, SUPPORTED_LEVEL)
        if self.level < SUPPORTED_LEVEL and (obstacles := self._obstacles()):
            raise UpgradeRefused(
                f"cannot raise the feature level to {SUPPORTED_LEVEL}: {'; '.join(obstacles)}",
                next_step=f"retry once every member is up and runs {FIRST_VERSIONS[SUPPORTED_LEVEL]} or later",
            )
        if self.level == SUPPORTED_LEVEL or request.dry_run:
            reply(body, None)
        else:
            self.propose(level_entry(SUPPORTED_LEVEL, self._instances()), request.limit_s, reply, lambda _: body)

    def _obstacles(self) -> list[str]:
        """The reasons why the level cannot be raised.

        A disconnected member prevents it, because that member may have been downgraded.
        """
        links, found = self._links(), ["a membership change is in progress"] if self._members_changing() else []
        for member in self._others():
            supported = self.known.peers.get(member)
            if supported is None or member not in links or not links[member].connected:
                found.append(f"{member} is not connected")
            elif supported < SUPPORTED_LEVEL:
                found.append(f"{member} supports only level {supported}")
        return found

    def _others(self) -> list[str]:
        raft = self._loop.raft
        return sorted({*raft.configuration.members} - {raft.node_id})

    def _members_changing(self) -> bool:
        raft = self._loop.raft
        return raft.configuration_index > raft.commit_index or raft.configuration.is_joint

    def first_entry_data(self) -> bytes:
        # A voter that has not connected yet may run the previous release, which a higher level would lock out.
        unmet = SUPPORTED_LEVEL if self._initial_level else FLOOR_LEVEL
        common = min((self.known.peers.get(member, unmet) for member in self._others()), default=SUPPORTED_LEVEL)
        level = max(min(self._initial_level or SUPPORTED_LEVEL, common), FLOOR_LEVEL)
        return encode_change(_FirstEntry(level, FIRST_VERSIONS[level], self._instances(), founder=self._founder()))

    def floor_entry_data(self) -> bytes:
        """If the unapplied entries raise the level already, this entry changes nothing."""
        return level_entry(FLOOR_LEVEL, self._instances()) if self.level < FLOOR_LEVEL else b""

    def _follow(self) -> None:
        if self.level > self.known.level:
            self._record(self.level)
            self.known.level = self.level
            _LOG.info("feature_level_raised", feature_level=self.level, index=self._cluster.state.level_index)

    def applied(self, entries: list[Entry], results: list[Any]) -> None:
        if entries and (first := entries[0]).index == 1 and first.kind == EntryKind.NO_OP and first.data:
            data = msgspec.json.decode(first.data, type=_FirstEntry)
            if data.founder:
                self._founded(data.founder)
        self._follow()

    def restored(self, snapshot: Snapshot) -> None:
        self._follow()


@dataclass
class ChangeCall(ProposalSink):
    """Ends an admin call when its ``CLUSTER`` entry does."""

    call: PendingCall
    answer: Callable[[bool], Any]
    leader_address: Callable[[str], str]

    def refused(self, keys: Sequence[Any], code: str, leader: str) -> None:
        self.call.fail(refused_as(Refused(code, leader, ""), self.leader_address, "run the command again"))

    def applied(self, keys: Sequence[Any], entries: Sequence[Entry], results: Sequence[Any]) -> None:
        self.call.answer(self.answer(results[0]))

    def lost(self, keys: Sequence[Any]) -> None:
        self.call.fail(LeadershipLost("the leader changed; nothing was changed", next_step="run the command again"))

    def unknown(self, keys: Sequence[Any]) -> None:
        self.call.give_up()
