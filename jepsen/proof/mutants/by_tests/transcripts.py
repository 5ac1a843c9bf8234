"""Faults in the Raft core that the comparison with etcd's transcripts must find."""

from __future__ import annotations

from .....raft.core import commitment, election, membership
from ..mutant import caught_by_tests

_mutant = caught_by_tests("protocol", "tests/raft/core/conformance")

MUTANTS = (
    _mutant(
        "a removed leader does not step down",
        membership.configuration_committed,
        "state.options.step_down_on_removal and",
        "False and",
        "test_transcripts.py::test_states_match_etcd_whenever_no_message_is_in_flight",
    ),
    _mutant(
        "a joint configuration is not left automatically",
        membership.configuration_committed,
        "configuration.auto_leave and",
        "False and",
        "test_transcripts.py::test_states_match_etcd_whenever_no_message_is_in_flight",
    ),
    _mutant(
        "pre-votes are not counted",
        election.handle_pre_vote_response,
        "_count_pre_votes(state)",
        "pass",
        "test_transcripts.py::test_states_match_etcd_whenever_no_message_is_in_flight",
    ),
    _mutant(
        "the commit index stays one entry behind",
        commitment.advance_commit_index,
        "state.commit_index = index",
        "state.commit_index = index - 1",
        "test_transcripts.py::test_states_match_etcd_whenever_no_message_is_in_flight",
    ),
)
