"""Bugs that lose, duplicate or reorder follow-ups."""

from __future__ import annotations

from ....outbox.dispatch.follow_ups import FollowUps
from ....outbox.state import follow_ups, snapshot
from ..plan import Parameters
from ..schedule import Focus
from .mutant import mutants_of

_mutant = mutants_of("outbox")
_SETTINGS: Parameters = {"on_end": 1, "level": 3, "failing": 0.3, "wishes": 1, "resources": "keyed naked"}
_ENDINGS = Focus("operator.backlog", _SETTINGS)
_RESTORES = Focus("cluster.restore operator.backlog", _SETTINGS)
_RESTARTS = Focus("operator.backlog process.kill", {**_SETTINGS, "snapshot_entries": 8})

FOCUSED = {
    _mutant(
        "on_end is not recorded", FollowUps.record_definitions, "if wanted != current or", "if False and"
    ): _ENDINGS,
    _mutant("follow-ups get no index", FollowUps.enqueue, "if self._enqueuing or not waiting:", "if True:"): _ENDINGS,
    _mutant(
        "an entry that ends many commands creates one follow-up",
        follow_ups.create_follow_ups,
        "dict.fromkeys(changed)",
        "changed[:1]",
    ): _ENDINGS,
    _mutant(
        "a dead letter that stays dead ends again",
        follow_ups.create_follow_ups,
        "if command.rows[-2].state == command.state:",
        "if False:",
    ): _RESTORES,
    _mutant(
        "all endings of a command have one id",
        follow_ups._id_of,
        "{incarnation}:{ending.index}:{ending.time_ns}:",
        "",
    ): _ENDINGS,
    _mutant("the last ending has no lane", follow_ups._lane_of, "if ended_before or ", "if "): _ENDINGS,
    _mutant("the newest follow-up goes first", follow_ups.apply_enqueue, "last=False", "last=True"): _ENDINGS,
    _mutant(
        "waiting follow-ups are not in a snapshot", snapshot._level_chunks, "list(state.follow_ups.values())", "()"
    ): _RESTARTS,
}
MUTANTS = tuple(FOCUSED)
