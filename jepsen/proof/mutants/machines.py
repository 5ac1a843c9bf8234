"""Bugs that show only with a state machine that is slow to load, or that is on disk."""

from ....machines.applying.applier import ProposalApplier
from ....machines.hosts.disk.state import DiskState
from ....machines.hosts.staging import Staging
from ....machines.verdicts.checker import Checker
from ....machines.verdicts.gate import ProgramGate
from ....raft.core import install_snapshot, snapshot
from .mutant import mutants_of

_mutant = mutants_of("machines")

MUTANTS = (
    _mutant(
        "a slow load starts again once its snapshot is deleted",
        install_snapshot.chunk_unavailable,
        "has_sent_last_chunk(state, progress.sending)",
        "False",
    ),
    _mutant(
        "no log is kept for a member that is silent while it loads",
        snapshot._keep_for_followers,
        "LOAD_TIMEOUTS_MAX",
        "1",
    ),
    _mutant(
        "the log is kept for a slow member without limit", snapshot._keep_for_followers, "state.log_growth <", "0 <"
    ),
    _mutant(
        "a machine is not synced before the log is compacted",
        DiskState.capture,
        "patiently(self._machine.sync)",
        "pass",
    ),
    _mutant(
        "a replay applies commands again",
        DiskState.open,
        "self.stored = newest.position",
        "self.stored = min(newest.position, snapshot_position)",
    ),
    _mutant("results are not taken from bookmarks", DiskState.open, "self._replayed |= newest.results", "pass"),
    _mutant(
        "bookmarks are deleted before a snapshot covers them", DiskState._commit, "snapshot_index + 1", "position.index"
    ),
    _mutant(
        "a snapshot is sent without the machine's files",
        install_snapshot._begin_transfer,
        "and is_whole and",
        "and",
    ),
    _mutant(
        "a machine goes on from an outdated file",
        DiskState.adopt,
        "has_copy = self.inbox",
        "if not whole:\n        return True\n    has_copy = self.inbox",
    ),
    _mutant(
        "a member that has lost its file does not ask for it",
        install_snapshot.ask_for_state,
        "if is_due and",
        "if False and",
    ),
    _mutant(
        "subscribers get rejected commands",
        ProposalApplier.was_applied,
        "return self._was_tracked_as_applied(index)",
        "return True",
    ),
    _mutant(
        "the version rises before every member has it",
        ProgramGate.common_version,
        "lowest = min(",
        "lowest = max(",
    ),
    _mutant(
        "the version rises while a member is disconnected",
        ProgramGate.common_version,
        "(is_new or not self._members.disconnected())",
        "True",
    ),
    _mutant(
        "a batch's results are used after a snapshot has replaced the state",
        Staging._staged,
        "if installs != self._installs:",
        "if False:",
    ),
    _mutant(
        "a restarted node does not know that its machine's file is committed",
        Staging._installed,
        "> self._loop.raft.commit_index:",
        "< 0:",
    ),
    _mutant(
        "a copy waits for the vote of the node that needs it",
        Checker.cleared_index,
        "if self._unsettled and self._loop.raft.commit_needs_copy",
        "if False",
    ),
)
