"""Keeps the log to what every member's program can apply, while the application is released node by node.

One rule covers the version, the kinds of command and their fields: the cluster gains something once every member is
connected and has it. A member that connects without a kind or field takes it away at once. The log records the result,
so that it holds while that member is down.
"""

from typing import Any

from msgspec.structs import replace

from ...api.proposals.envelope import decode_envelope, encode_version
from ...api.status import MachineVersion
from ...base.errors import Busy, CommandInvalid, FieldUnknown
from ...base.logs import get_logger
from ...raft.core.entry import Entry, Snapshot
from ...raft.core.events import Role
from ...raft.node.apply.verdicts import Admitted
from ...raft.node.waiters.proposals import Unawaited
from ...storage.directory.identity import DataDirectory
from ..applying.features import common
from .parts import Part, Shared
from .recorder import Recorder
from .sequencer import Sequencer

_LOG = get_logger("fencepost.node")
_REMEDY = "upgrade every node before you use it"
HELD = "waits for `fencepost machine upgrade`"


class ProgramGate(Part):
    def __init__(self, shared: Shared, directory: DataDirectory, sequencer: Sequencer) -> None:
        super().__init__(shared)
        self._directory, self._sequencer = directory, sequencer
        self._program, self._peers = shared.staging.applier.program, shared.members.network.identities
        self._raising, self._recorder = Unawaited(), Recorder(shared.loop, shared.lookahead)
        self._look_at = 0
        self._lacking: tuple[object, int, frozenset[str]] = (None, -1, frozenset())
        """A cache: the record, the count of handshakes, and the features that cannot be used with those."""
        self._store_version()

    @property
    def version(self) -> int:
        """The highest version that this node has applied. It does not fall while a restarted node replays its log."""
        return self._directory.identity.machine_version

    def status(self) -> MachineVersion:
        known = {self._loop.raft.node_id: self._program.version}
        versions = self._peers.machine_versions
        known |= {node: self._version_of(node) for node in self._members.others() if node in versions}
        newest = max(known.values())
        if newest <= self.version:
            return MachineVersion(self.version, self._program.version, self.version)
        reasons = self._objections()
        reasons |= {node: f"has version {version}" for node, version in known.items() if version < newest}
        reasons |= {node: "has no state machine" for node in known if self._peers.has_machine.get(node) is False}
        reasons |= dict.fromkeys(self._members.disconnected(), "is not connected")
        return MachineVersion(self.version, self._program.version, newest, dict(sorted(reasons.items())))

    # -- requests -----------------------------------------------------------------------------------

    def is_rising(self) -> bool:
        """Whether the version is about to rise, so that commands and reads should wait for that.

        A follower may reach a member that the leader cannot, so it waits only for a new cluster's first version.
        """
        if self.version >= self._program.version:
            return False
        may_rise = self._loop.raft.role is Role.LEADER or self._is_new()
        return may_rise and self.common_version() > self.version and not self._objections()

    def admits(self, proposal: bytes) -> bool:
        """Raises :class:`CommandInvalid` if a connected member lacks what the proposal uses, and :class:`Busy` while
        the cluster's program is about to change, or is held back.
        """
        if self._loop.raft.role is not Role.LEADER:
            return True
        if (admitted := self._lookahead.record.admitted) is None:
            return False  # The first proposal waits until the log has recorded the members' program.
        if self._lacking[0] is not admitted or self._lacking[1] != self._peers.handshakes:
            self._lacking = admitted, self._peers.handshakes, self._lacking_features(admitted)
        # Our own version implies its kinds, so a member that fails between the two records holds nothing back.
        is_implied = self._program.is_ours and self.version >= self._program.version
        if self._lacking[2] and not is_implied and (envelope := decode_envelope(proposal)):
            self._check_features(envelope.command)
        if self._staging.version < self._program.version and self.is_rising():
            raise Busy("the state machine is being migrated")
        if self._program.on_leader != admitted.on_leader and self._switches(admitted):
            raise Busy("the cluster is switching the node on which apply runs")
        return True

    def _lacking_features(self, admitted: Admitted) -> frozenset[str]:
        lists = [each.features for each in self._members.known().values()]
        return self._program.features.lacking(common([admitted.features, *lists]))

    def _check_features(self, command: bytes) -> None:
        features, members = self._program.features, self._members
        if not (used := features.used(command, self._lacking[2])):
            return
        absent, what = members.disconnected(), features.describe(used[0])
        older = [
            node
            for node, each in members.known().items()
            if node not in absent and features.used(command, features.lacking(each.features))
        ]
        if older:
            kind = CommandInvalid if features.is_kind(used[0]) else FieldUnknown
            raise kind(f"the program on {', '.join(older)} does not know {what}; {_REMEDY}", next_step=_REMEDY)
        self._lacking = None, -1, frozenset()  # Recompute it next time, since a member may have been removed.
        reasons = dict.fromkeys(sorted(absent), "is not connected") or self.status().held_back_by
        why = "".join(f"; {node} {reason}" for node, reason in reasons.items())
        raise Busy(f"the cluster does not admit {what} yet{why}")

    # -- the members --------------------------------------------------------------------------------

    def _version_of(self, node: str) -> int:
        return self._peers.machine_versions.get(node) or 1

    def _is_new(self) -> bool:
        return not self._staging.applier.applied

    def common_version(self) -> int:
        """The version that the cluster can rise to. An absent member blocks a rise, unless the cluster is new."""
        is_new, others = self._is_new(), self._members.others()
        counted = filter(self._peers.has_met, others) if is_new else others
        lowest = min([self._program.version, *map(self._version_of, counted)])
        return lowest if lowest > self.version and (is_new or not self._members.disconnected()) else self.version

    def _objections(self) -> dict[str, str]:
        """The members that have the next version but keep it from being tried, each with the reason."""
        record, known = self._lookahead.record, self._members.known()
        if (failed := record.failed_migration) and failed.version > self.version:
            same = [node for node, each in known.items() if each.build == failed.build]
            if same:
                return dict.fromkeys(same, f"has the migration to version {failed.version} that failed")
        if record.allowed_version > self.version or self._is_new():
            return {}
        return {node: HELD for node, each in known.items() if each.holds_version}

    def _common_program(self, earlier: Admitted | None) -> Admitted:
        known = list(self._members.known().values())
        libraries = {each.library for each in known}
        is_complete = not self._members.disconnected()
        features = [each.features for each in known]
        rules, votes = min(each.rules for each in known), all(each.votes for each in known)
        if earlier is None:
            # If the log already has proposals, ``apply_on="leader"`` is admitted by a second record. The nodes take
            # that change as their signal to compact the log.
            on_leader = self._all_ask_for(on_leader=True) and not self._staging.last_proposal
            return Admitted(self.version, common(features), min(libraries), rules, votes, on_leader)
        on_leader = earlier.on_leader != self._switches(earlier)
        # Admit no new kind or field while a member is absent, or a migration that it may need is pending.
        if not is_complete or self.common_version() > self.version:
            features.append(earlier.features)
        return Admitted(
            self.version,
            common(features),
            libraries.pop() if is_complete and len(libraries) == 1 else earlier.library,
            max(rules, earlier.rules) if is_complete else earlier.rules,
            on_leader or (votes and (is_complete or earlier.votes)),
            on_leader,
        )

    # -- where apply runs ---------------------------------------------------------------------------

    def _all_ask_for(self, *, on_leader: bool) -> bool:
        return all(each.on_leader == on_leader for each in self._members.known().values())

    def _switches(self, admitted: Admitted, *, is_kept: bool = False) -> bool:
        """Whether to switch where ``apply`` runs. Split replicas could not replay SQL, so they await ``keep``."""
        if not self._all_ask_for(on_leader=not admitted.on_leader) or self._members.disconnected():
            return False
        is_whole = is_kept or not self._lookahead.record.split
        return admitted.on_leader or is_whole

    def after_keep(self) -> list[Admitted]:
        """The switch to ``apply_on="leader"``, if one is due. It is appended together with ``machine keep``.

        A proposal between those two records could split the replicas again.
        """
        admitted = self._lookahead.record.admitted
        if admitted is None or admitted.on_leader or not self._switches(admitted, is_kept=True):
            return []
        return [replace(admitted, votes=True, on_leader=True)]

    def unmet_switch(self) -> tuple[str, str] | None:
        """Why every node still runs ``apply`` although all ask that only the leader does, and the remedy."""
        record, is_leader = self._lookahead.record, self._loop.raft.role is Role.LEADER
        if record.on_leader or not is_leader or not self._all_ask_for(on_leader=True):
            return None
        if record.split:
            return "the replicas are split", "fencepost machine keep NODE --dry-run"
        if record.admitted is not None and (absent := ", ".join(sorted(self._members.disconnected()))):
            return f"the switch waits for {absent}", f"start or remove {absent}"
        return None

    # -- LoopObserver -------------------------------------------------------------------------------

    def before_turn_ends(self, now: int) -> None:
        loop, admitted = self._loop, self._lookahead.record.admitted
        if not self._recorder.is_ready or self._raising.pending or loop.applier.stalled:
            return
        if loop.applier.last_applied < loop.raft.term_start_index:
            return
        is_rising = self.is_rising()
        if is_rising or now >= self._look_at or admitted is None:
            self._look_at = now + loop.raft.options.heartbeat_interval // 2
            if (program := self._common_program(admitted)) != admitted:
                return self._recorder.append(program)
        if is_rising:
            # Each migration has an entry of its own, so that it can be abandoned alone.
            self._raising.pending, self._look_at = True, 0
            self._sequencer.propose_internal((encode_version(self.version + 1),), self._raising, (None,))
        return None

    def applied(self, entries: list[Entry], results: list[Any]) -> None:
        self._store_version()

    def restored(self, snapshot: Snapshot) -> None:
        self._store_version()

    def _store_version(self) -> None:
        if self._staging.version > self.version:
            self._directory.record_machine_version(self._staging.version)
            _LOG.info("machine_version_raised", machine_version=self.version)
