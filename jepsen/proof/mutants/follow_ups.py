"""Bugs that lose, duplicate or reorder follow-ups."""

from ....outbox.dispatch.follow_ups import FollowUps
from ....outbox.state import follow_up_ids, follow_ups, snapshot
from .mutant import mutants_of

_mutant = mutants_of("outbox")

MUTANTS = (
    _mutant("on_end is not recorded", FollowUps.record_definitions, "if wanted != current or", "if False and"),
    _mutant("follow-ups get no index", FollowUps.enqueue, "if self._enqueuing or not machine.index_queue:", "if True:"),
    _mutant(
        "an entry that ends many commands creates one follow-up",
        follow_ups.create_follow_ups,
        "dict.fromkeys(changed)",
        "changed[:1]",
    ),
    _mutant(
        "a dead letter that stays dead ends again",
        follow_ups.create_follow_ups,
        "if command.rows[-2].state == command.state:",
        "if False:",
    ),
    _mutant(
        "all endings of a command have one id",
        follow_up_ids.new_follow_up_id,
        "row = command.rows[-1]",
        "return stable_id(state, command, '', 0)",
    ),
    _mutant(
        "a restore renames a follow-up",
        follow_up_ids.stable_id,
        "{ending}:{count}:",
        "{ending}:{count}:{command.term}:{command.rows[-1].index}:",
    ),
    _mutant("the last ending has no lane", follow_ups._lane_of, "if ended_before or ", "if "),
    _mutant("on_end_in_lane is ignored", follow_ups.create_follow_ups, "lane = _shared_lane(command)", "pass"),
    _mutant(
        "the newest follow-up goes first",
        follow_ups.apply_enqueue,
        "state.index_queue.values()",
        "reversed(state.index_queue.values())",
    ),
    _mutant(
        "waiting follow-ups are not in a snapshot", snapshot._level_chunks, "list(state.index_queue.items())", "()"
    ),
)
