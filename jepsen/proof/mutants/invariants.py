"""Bugs in the simulator's property checks. Each makes a check miss a planted product bug that it normally catches."""

from collections.abc import Callable
from typing import Any

from ...invariants.outbox.activation_barrier import ActivationBarrier
from ...invariants.outbox.effects import EffectOnce, LaneOrder
from ...invariants.outbox.fence import MarkDurable, StaleMeansHigher
from ...invariants.property import Property
from ...invariants.raft.committed_by_quorum import CommittedByQuorum
from ...invariants.raft.core import Core
from ...invariants.raft.leader_completeness import LeaderCompleteness
from ...invariants.raft.log_matching import LogMatching
from ...invariants.raft.snapshot_equals_replay import SnapshotEqualsReplay
from .mutant import Mutant


def _mutant(looks: type[Property], function: Callable[..., Any], line: str, fault: str, by: str) -> Mutant:
    return Mutant(f"{looks.name}: {line.strip()}", "invariants", function, line, fault, hides=(looks.name, by))


MUTANTS = (
    _mutant(
        Core,
        Core.stepped,
        'raise self.broken(f"{node.name} in term {node.raft.current_term}: {error}") from error',
        "pass",
        "entries are applied before they are durable",
    ),
    _mutant(
        LeaderCompleteness,
        LeaderCompleteness.elected,
        "if wanted == held:",
        "if True:",
        "a candidate's log is not compared",
    ),
    _mutant(
        LogMatching,
        LogMatching._look,
        "elif (found[0] is not entry and found[0] != entry) or found[1] != previous_term:",
        "elif False:",
        "the previous entry's term is not compared",
    ),
    _mutant(CommittedByQuorum, CommittedByQuorum.first_committed, "if lacks:", "if False:", "one copy fewer is enough"),
    _mutant(
        SnapshotEqualsReplay,
        SnapshotEqualsReplay._compare,
        "if wanted is not None and held != wanted:",
        "if False:",
        "cluster time is not in a snapshot",
    ),
    _mutant(
        ActivationBarrier,
        ActivationBarrier.called,
        "if claimed_ns is None or claimed_ns > call.sent_ns:",
        "if False:",
        "resources are not claimed",
    ),
    _mutant(
        EffectOnce,
        EffectOnce.called,
        "if before != call.number:",
        "if False:",
        "a resource forgets what it has accepted",
    ),
    _mutant(
        LaneOrder,
        LaneOrder.called,
        "if last is not None and attempt.index <= last[0]:",
        "if False:",
        "a failed lane head moves to the end of its lane",
    ),
    _mutant(
        MarkDurable,
        MarkDurable._check,
        "if stored is None or stored.token < mark[0]:",
        "if False:",
        "the fence does not rise",
    ),
    _mutant(
        StaleMeansHigher,
        StaleMeansHigher.called,
        "if not (stale if call.decision == StaleLeader.code else duplicate):",
        "if False:",
        "a lower token passes",
    ),
)
