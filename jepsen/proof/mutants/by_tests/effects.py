"""Faults in retention, cancellation, fence modes and the limits that prevent a retry storm."""

from __future__ import annotations

from .....raft.effects import modes
from .....raft.effects.deadlines import Deadlines
from .....raft.effects.dispatcher import Dispatcher
from .....raft.effects.modes import ModeCalls
from .....raft.effects.queue import DispatchQueue
from .....raft.effects.resource_session import ResourceSession
from .....raft.outbox.machine import OutboxMachine
from ..mutant import caught_by_tests

_mutant = caught_by_tests("effects", "tests")

MUTANTS = (
    _mutant(
        "a changed retention setting is not replicated",
        Deadlines.settle,
        "if current != wanted:",
        "if not any(current):",
        "raft/node/test_retention.py::test_leaders_retention_setting_applies_to_all_nodes",
    ),
    _mutant(
        "a retry overtakes an uncommitted cancel",
        Dispatcher.hold,
        "self._held.add(command.index)",
        "pass",
        "raft/effects/test_operator_requests.py::test_due_retry_does_not_overtake_an_uncommitted_cancel",
    ),
    _mutant(
        "pruning ignores unfinished commands",
        OutboxMachine.remembers_from,
        "lowest or self.last_applied + 1",
        "self.last_applied + 1",
        "raft/effects/test_forgetting.py::test_pruning_keeps_records_of_commands_that_may_be_retried",
        says="'h'",
    ),
    _mutant(
        "pruning includes the oldest remembered command",
        OutboxMachine.remembers_from,
        "lowest or self.last_applied + 1",
        "lowest + 1",
        "raft/effects/test_forgetting.py::test_pruning_keeps_records_of_commands_that_may_be_retried",
        says="'h'",
    ),
    _mutant(
        "a resource that reports no mode is taken to have one",
        modes.modal,
        " or resource.mode_seen is None",
        "",
        "raft/effects/test_modes.py::test_resource_that_reports_no_fence_mode_is_treated_as_having_none",
    ),
    _mutant(
        "only one kind of resource is taken to have no modes",
        modes.modal,
        "not isinstance(resource, ModalResource)",
        "resource.kind != 's3'",
        "raft/effects/test_modes.py::test_resource_kind_without_fence_modes_explains_why_and_suggests_an_alternative",
    ),
    _mutant(
        "a refused change of mode suggests no next step",
        ModeCalls.mode,
        "next_step=fix",
        "next_step=''",
        "raft/effects/test_modes.py::test_resource_kind_without_fence_modes_explains_why_and_suggests_an_alternative",
    ),
    _mutant(
        "a deposed leader changes a mode",
        ModeCalls.mode,
        " or authority.revoked",
        "",
        "raft/effects/test_modes.py::test_only_the_leader_sets_a_resources_fence_mode_and_any_node_reads_it",
    ),
    _mutant(
        "a follower changes a mode",
        ModeCalls.mode,
        "authority is None or ",
        "authority and ",
        "raft/effects/test_modes.py::test_only_the_leader_sets_a_resources_fence_mode_and_any_node_reads_it",
    ),
    _mutant(
        "an invalid report of a mode breaks the status",
        modes.seen_json,
        "except Exception",
        "except OSError",
        "raft/effects/test_modes.py::test_invalid_fence_mode_report_from_a_resource_does_not_break_the_status",
    ),
    _mutant(
        "claims are repeated without a backoff",
        ResourceSession._trouble,
        "CLAIM_RETRY_MAX_S)",
        "0.1)",
        "jepsen/report/test_storm.py::test_failovers_cause_no_retry_storm",
        says=r"'dead': \[",
    ),
    _mutant(
        "an unreachable resource is sent more commands",
        Dispatcher.suspend,
        "self._suspended = True",
        "pass",
        "jepsen/report/test_storm.py::test_failovers_cause_no_retry_storm",
        says=r"'dead': \[",
    ),
    _mutant(
        "concurrent calls are not limited",
        Dispatcher._concurrency,
        "most = self._dispatch_policy.concurrency",
        "return 64",
        "jepsen/report/test_storm.py::test_failovers_cause_no_retry_storm",
        says=r"'slow': \[",
    ),
    _mutant(
        "batches never grow beyond one command",
        DispatchQueue.take,
        "ready, room = self._ready, BATCH_BYTES_MAX",
        "ready, room, limit = self._ready, BATCH_BYTES_MAX, 1",
        "jepsen/report/test_storm.py::test_failovers_cause_no_retry_storm",
        says=r"'live': \[",
    ),
    _mutant(
        "a new leader forgets the backoffs",
        DispatchQueue._enter,
        "if due_ns:",
        'known = vars(self).setdefault("known", set())\n'
        "    first = command.index not in known\n"
        "    known.add(command.index)\n"
        "    if first:\n"
        "        self._may_start = self.startable\n"
        "    if due_ns and not first:",
        "jepsen/report/test_storm.py::test_failovers_cause_no_retry_storm",
        says="backoffs",
    ),
)
