"""Planted bugs that the Raft core's own assertions cannot detect. For each, a named property check must report a
violation.
"""

from __future__ import annotations

from .....raft.core import election, read_index
from .....raft.core.state import RaftState
from .....raft.effects.authority import Authority
from .....raft.effects.coordinator import EffectsCoordinator
from .....raft.effects.dispatcher import Dispatcher
from .....raft.node.answers import _SubmissionSink
from .....raft.node.step_executor import StepExecutor
from .....raft.outbox import snapshot
from .....resources.common import ledger
from .....storage.log.segments import ActiveSegment
from ....sim.memory_resource import FakeResource
from ..mutant import caught_by_tests

_mutant = caught_by_tests("invariants", "tests/jepsen/invariants")

MUTANTS = (
    _mutant(
        "half of the voters elect",
        election._count_votes,
        "if result is VoteResult.WON:",
        "if result is not VoteResult.LOST:",
        "test_scenes.py::test_leader_failures_under_load_violate_no_property",
        violates="election safety",
    ),
    _mutant(
        "a candidate's log is not compared",
        election._vote_refusal,
        "if not state.log.is_up_to_date(last_log_index, last_log_term):",
        "if False:",
        "test_scenes.py::test_campaign_of_a_lagging_node_violates_no_property",
        violates="leader completeness",
    ),
    _mutant(
        "messages do not wait for their write",
        StepExecutor.execute,
        "if send.after > self.durable_sequence:",
        "if False:",
        "test_scenes.py::test_leader_failures_under_load_violate_no_property",
        violates="durable before said",
    ),
    _mutant(
        "a write is not synced",
        ActiveSegment.append,
        "self._file.sync_data()",
        "pass",
        "test_scenes.py::test_power_loss_of_a_node_violates_no_property",
        violates="disks",
    ),
    _mutant(
        "silent peers count as contacted",
        RaftState.note_contact,
        "peer: progress.contact_at for peer, progress",
        "peer: self.now for peer, progress",
        "test_scenes.py::test_leader_failures_under_load_violate_no_property",
        violates="authority",
    ),
    _mutant(
        "a node votes although its leader is alive",
        RaftState.has_live_leader,
        "return self.now - self.last_leader_contact < self.options.election_timeout",
        "return False",
        "test_scenes.py::test_node_that_does_not_hear_its_leader_violates_no_property",
        violates="lease",
    ),
    _mutant(
        "reads are answered without asking anybody",
        read_index.confirm_reads,
        "while pending and pending[0].begun_at <= contact:",
        "while pending:",
        "test_scenes.py::test_isolating_a_leader_during_its_leadership_transfer_violates_no_property",
        violates="reads",
    ),
    _mutant(
        "cluster time is not in a snapshot",
        snapshot._load_head,
        "state.cluster_time_ns = head.cluster_time_ns",
        "pass",
        "test_scenes.py::test_leader_failures_under_load_violate_no_property",
        violates="snapshot equals replay",
    ),
    _mutant(
        "resources are claimed before the no-op is applied",
        EffectsCoordinator.role_changed,
        "if self._drains:",
        "if self._tenure.entries_applied(1 << 60) or self._drains:",
        "test_scenes.py::test_ordinary_election_violates_no_property",
        violates="activation barrier",
    ),
    _mutant(
        "more effects run at once than the resource takes",
        Dispatcher.pump,
        "self._running + others < self._concurrency()",
        "True",
        "test_scenes.py::test_leader_failures_under_load_violate_no_property",
        violates="bounded concurrency",
    ),
    _mutant(
        "authority is not revoked",
        Authority.revoke,
        "self._revoked = True",
        "pass",
        "test_scenes.py::test_effects_delayed_across_a_leader_change_violate_no_property",
        violates="activation barrier",
    ),
    _mutant(
        "a command is reported as done before it has finished",
        _SubmissionSink.accepted,
        "if wait == _UNTIL_ACCEPTED:",
        "if True:",
        "test_scenes.py::test_leader_failures_under_load_violate_no_property",
        violates="acknowledged",
    ),
    _mutant(
        "a lower token is let in",
        ledger.check_fence,
        "if token < stored.token:",
        "if token < stored.token:\n        return False\n    if False:",
        "test_scenes.py::test_old_leaders_resource_call_after_a_new_election_violates_no_property",
        violates="F1 token order",
    ),
    _mutant(
        "a resource does not deduplicate",
        FakeResource._apply,
        "if known is not None and self.guarantee is not Guarantee.NAKED:",
        "if False:",
        "test_scenes.py::test_leader_failures_under_load_violate_no_property",
        violates="F2 effect once",
    ),
)
