"""A leader that keeps its trial must end with the rows of a node that has replayed whatever came back."""

import random
import sqlite3
from contextlib import suppress

import pytest

from fencepost import ApplyContext, ProposalRejected
from fencepost.machines.sqlite import machine as module

from .support import CONTEXT, SCHEMA, column, opened, slices

TEXTS = SCHEMA + "CREATE VIRTUAL TABLE texts USING fts5(body);"
LATER = ApplyContext(1, 1, CONTEXT.time_ns + 10**9)
WRITES = (
    "INSERT INTO t VALUES ({}, 'a')",
    "REPLACE INTO t VALUES ({}, 'b')",
    "INSERT INTO texts VALUES ('{} at ' || CURRENT_TIMESTAMP)",
    "SELECT {}",
)


@pytest.fixture
def replays(monkeypatch):
    """The name of the file for each script that is run."""
    names, replay = [], module.replay
    monkeypatch.setattr(module, "replay", lambda db, script: (names.append(db.path.stem), replay(db, script)))
    return names


def tried(machine, *commands):
    scripts = []
    with machine._recording(1 << 20) as take:
        for command in commands:
            try:
                machine.apply(CONTEXT, command)
                scripts.append(take())
            except ProposalRejected:
                take(has_effect=False)
        take.keep(CONTEXT.time_ns)
    return scripts


def outcome(machine, scripts, context, scan_at):
    seen = []
    for at, script in enumerate(scripts):
        if at == scan_at:
            seen.append(slices(machine))
        try:
            machine._replay(context, script)
        except Exception as error:
            seen.append(str(error))
            break
        seen.append(machine._written())
    machine.commit(1, b"bookmark", 1)
    return seen, column(machine, "SELECT k || v FROM t UNION ALL SELECT body FROM texts")


@pytest.mark.parametrize("seed", range(3))
def test_whatever_comes_back_gives_the_rows_of_a_replay(seed, tmp_path, replays):
    chance = random.Random(seed)
    with opened(tmp_path / "leader", TEXTS) as leader, opened(tmp_path / "follower", TEXTS) as follower:
        for _ in range(40):
            before = column(leader)
            scripts = tried(leader, *(chance.choice(WRITES).format(chance.randrange(99)) for _ in range(4)))
            assert column(leader) == before
            if chance.random() < 0.1:
                leader._end_trial()
            parts = scripts[:2], scripts[1:], scripts[::2], scripts[::-1], scripts * 2, []
            back = chance.choice([scripts, chance.choice(parts)])
            rest = chance.choice([CONTEXT] * 4 + [LATER]), chance.randrange(12)
            assert outcome(leader, back, *rest) == outcome(follower, back, *rest)
    assert 0 < replays.count("leader") < replays.count("follower")


def catching(db):
    with suppress(sqlite3.IntegrityError):
        db.execute("INSERT OR FAIL INTO t VALUES (1, 1), (1, 1)")


@pytest.mark.parametrize(
    ("command", "is_kept"),
    [
        ("INSERT INTO t VALUES (1, 1)", True),
        ("INSERT INTO t VALUES (1, 1), (1, 1)", True),
        ("INSERT INTO t VALUES (1, same(1))", False),
        ("INSERT INTO t VALUES (1, 'a' < 'b' COLLATE own)", False),
        ("CREATE TABLE more (a)", False),
        (catching, False),
    ],
)
def test_a_trial_whose_replay_could_fail_is_replayed(command, is_kept, tmp_path, replays):
    def on_connect(db):
        db.create_function("same", 1, lambda value: value)
        db.create_collation("own", lambda first, second: 0)

    with opened(tmp_path / "leader", on_connect=on_connect) as leader:
        scripts = tried(leader, command, "INSERT INTO t VALUES (7, 7)")
        for script in scripts:
            leader._replay(CONTEXT, script)
        leader.commit(1, b"bookmark", 1)
        assert (column(leader)[-1], not replays) == (7, is_kept)
