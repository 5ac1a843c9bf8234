"""A listing, which skips blocks by their summaries, gives exactly what a test of each command gives."""

import random
from itertools import count, islice

import pytest

from fencepost.outbox.state import blocks, listing
from fencepost.outbox.state.codec import ONLY_TO_CANCEL_NS, Command, Outcome, OutcomeRow
from fencepost.outbox.state.command_state import CommandState
from fencepost.outbox.state.filters import Filter
from fencepost.outbox.state.listing import scan
from fencepost.outbox.state.record import TERMINAL
from fencepost.raft.core.level import FLOOR_LEVEL

from .archive_helpers import BusyWalk, compact_machine, finish
from .ended_helpers import restored

LANES = ["", "a", "ab", "é", "\x00", *(f"lane-{number}" for number in range(20))]
ERRORS = ["HTTP 404", "Straße gesperrt", "STRASSE", "300 \u212a", "timeout"]


class VariedWalk(BusyWalk):
    def made(self):
        entry, chance = super().made(), self.random
        if type(entry) is Command:
            return entry._replace(lane=chance.choice(LANES))
        if type(entry) is Outcome:
            rows = (OutcomeRow(*row) for row in entry.rows)
            error = f"{chance.choice(ERRORS)} {self.index}"
            return entry._replace(rows=[row._replace(error=error) if row.verdict else row for row in rows])
        return entry


def is_wanted(wanted, command):
    is_scheduled = command.state not in TERMINAL and wanted.now_ns < command.not_before_ns < ONLY_TO_CANCEL_NS
    return (
        (not wanted.states or command.state in wanted.states)
        and wanted.resource in ("", command.resource)
        and wanted.effect in ("", command.effect)
        and wanted.lane in (None, command.lane)
        and command.operation_id.startswith(wanted.prefix)
        and wanted.search in command.operation_id
        and wanted.error.casefold() in command.error.casefold()
        and wanted.since_ns <= command.submitted_ns
        and (wanted.until_ns is None or command.submitted_ns < wanted.until_ns)
        and wanted.scheduled in (None, is_scheduled)
    )


def drawn_filter(chance, commands):
    like = chance.choice(commands)
    fields = {
        "states": (like.state, chance.choice(list(CommandState))),
        "resource": like.resource,
        "effect": like.effect,
        "lane": chance.choice([like.lane, *LANES[:5]]),
        "prefix": like.operation_id[chance.randrange(2) : chance.randint(2, 12)],
        "search": like.operation_id[-chance.randint(1, 3) :],
        "error": chance.choice([like.error[-9:].upper(), "strasse", "0 k", "cancel"]),
        "since_ns": like.submitted_ns + chance.randrange(2),
        "until_ns": chance.choice(commands).submitted_ns + chance.randrange(2),
        "scheduled": chance.random() < 0.5,
    }
    return Filter(now_ns=like.submitted_ns, **dict(chance.sample(sorted(fields.items()), chance.randint(0, 3))))


def paged(machine, wanted, chance, *, newest_first):
    """Stops after a few steps, again and again, as the pages of a listing do."""
    found, after = [], 0
    while steps := list(islice(scan(machine, wanted, after, newest_first=newest_first), chance.choice([1, 3, 50]))):
        found += [command for _, command, _ in steps if command]
        assert steps[-1][0] not in (0, after)
        after = steps[-1][0]
    return found


@pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=pytest.mark.slow) for seed in range(1, 6))])
def test_a_filter_selects_the_same_commands_as_a_test_of_each(seed, monkeypatch):
    monkeypatch.setattr(listing, "RESIDENT_AT_ONCE", 7)
    monkeypatch.setattr(blocks, "ERRORS_KEPT", 30)
    walk, chance = VariedWalk(seed), random.Random(seed)
    walk.machine.level_raised(FLOOR_LEVEL, 0)
    filters = []
    for _ in range(14 if seed else 3):
        for _ in range(60):
            walk.step(checked=False)
        # A machine that has loaded a snapshot has no summaries of lanes and errors at first.
        machine = restored(walk.machine.snapshot()) if chance.random() < 0.3 else walk.machine
        commands = list(machine.commands.values())
        # The last two filters come again, because the archive has kept their matches while it changed.
        filters = filters[-2:] + [drawn_filter(chance, commands) for _ in range(12)]
        for wanted in filters:
            expected = [repr(each) for each in commands if is_wanted(wanted, each)]
            assert [*map(repr, paged(machine, wanted, chance, newest_first=False))] == expected, wanted
            assert [*map(repr, paged(machine, wanted, chance, newest_first=True))] == expected[::-1], wanted
    assert walk.machine.archive.next_number


@pytest.mark.parametrize(
    "wanted", [Filter(error="x"), Filter(scheduled=True), Filter(since_ns=1 << 62), Filter(effect="debit")]
)
def test_a_block_whose_summary_has_no_match_is_not_read(wanted):
    machine = finish(compact_machine(), 100)
    for volume in machine.archive.volumes:
        volume.read = None
    assert not any(command for _, command, _ in scan(machine, wanted, 0))


def test_a_lane_with_the_same_mark_is_not_taken_for_the_wanted_one():
    machine = finish(compact_machine(), 100)
    twin = next(lane for lane in map(str, count()) if not hash(lane) & 0xFFFF)  # The empty lane has the hash 0.
    assert machine.archive.maybe_in_lane(0, twin)
    assert not any(command for _, command, _ in scan(machine, Filter(lane=twin), 0))
