"""A machine that does not start in its initial state is reset or reported, and one that works is left alone."""

import os
import shutil
import sqlite3
from contextlib import closing

import pytest
from structlog.testing import capture_logs

from fencepost import FencepostError, Node

from .support import counting

pytestmark = pytest.mark.slow


class Account:
    """Keeps its state in a database, whose connection is bound to the loop's thread."""

    def __init__(self, db):
        self.db = db
        db.execute("CREATE TABLE IF NOT EXISTS account AS SELECT 0 AS cents, 0 AS last")

    @property
    def cents(self):
        return self.db.execute("SELECT cents FROM account").fetchone()[0]

    def apply(self, index: int, term: int, cents: int) -> int:
        self.db.execute("UPDATE account SET cents = cents + ?", (cents,))
        return self.cents

    def snapshot(self):
        yield b"%d" % self.cents

    def restore(self, chunks):
        self.db.execute("UPDATE account SET cents = ?", (int(b"".join(chunks)),))


class Skipping(Account):
    """Its snapshot lacks the index, so a reset would lose every deposit."""

    def apply(self, index: int, term: int, cents: int) -> int:
        self.db.execute("UPDATE account SET cents = cents + ?, last = ? WHERE last < ?", (cents, index, index))
        return self.cents


class InMemory:
    def __init__(self, cents=0, padding=b""):
        self.cents, self.padding = cents, padding

    def apply(self, index: int, term: int, cents: int) -> int:
        self.cents += cents
        return self.cents

    def snapshot(self):
        return [b"%d" % self.cents, self.padding]

    def restore(self, chunks):
        raise NotImplementedError


@pytest.fixture
def db():
    with closing(sqlite3.connect(":memory:", isolation_level=None)) as connection:
        yield connection


@pytest.fixture
def run(tmp_path):
    cluster = counting(tmp_path, election_timeout_s=0.1, heartbeat_s=0.01)

    async def run(machine, *deposits, crash=False, then=None):
        """Run a node once. Returns the balance, and what was logged about the machine."""
        with capture_logs() as logs:
            async with Node(cluster.settings_of("n1"), machine) as node:
                for cents in deposits:
                    await node.propose(cents, id=f"deposit-{cents}")
                balance = await node.read(lambda: machine.cents)
                if then:
                    await then(node)
                if crash:
                    shutil.copy(tmp_path / "n1/initial-state", tmp_path / "before-close")
        if crash:
            shutil.copy(tmp_path / "before-close", tmp_path / "n1/initial-state")
        events = [line["event"].partition("state_machine_")[2] for line in logs]
        return balance, *filter(None, events)

    return run


async def test_a_state_that_was_kept_is_reset_at_every_start_and_ids_keep_their_results(run, db):
    async def retry(node):
        assert [(await node.propose(cents, id=f"deposit-{cents}")).result for cents in (0, 500)] == [0, 500]

    assert await run(Account(db), 0, 500) == (500,)
    assert await run(Account(db), then=retry) == (500, "not_initial", "reset")
    assert await run(Account(db), 1, crash=True) == (501, "not_initial", "reset")
    assert await run(Account(db)) == (501, "not_initial", "reset")


async def test_a_machine_that_raises_for_an_old_command_is_reset(run, db):
    db.execute("CREATE TABLE account (cents CHECK (cents < 600))")
    db.execute("INSERT INTO account VALUES (0)")
    await run(Account(db), 500)
    assert await run(Account(db)) == (500, "not_initial", "reset")


async def test_a_first_run_that_crashes_leaves_no_proof_so_the_next_one_only_warns(run, db):
    await run(Account(db), 500, crash=True)
    assert await run(Account(db)) == (1000, "not_initial")
    assert await run(Account(db)) == (500, "not_initial", "reset")


async def test_a_machine_that_skips_what_it_has_is_left_alone(run, db):
    await run(Skipping(db), 500)
    assert await run(Skipping(db), 500, 1) == (501, "not_initial")
    assert await run(Skipping(db)) == (501, "not_initial")


async def test_a_release_that_cannot_apply_an_old_command_does_not_cost_the_state(run, db):
    await run(Skipping(db), 500)
    with pytest.raises(FencepostError, match="ZeroDivisionError"):
        await run(type("Broken", (Skipping,), {"apply": lambda *_: 1 / 0})(db))
    assert await run(Skipping(db)) == (500, "not_initial")


@pytest.mark.parametrize("limit", ["WATCHED_ENTRIES_MAX", "WATCHED_BYTES_MAX"])
async def test_the_replay_is_watched_only_up_to_a_limit(run, db, monkeypatch, limit):
    monkeypatch.setattr(f"fencepost.embedded.replay_guard.{limit}", 1)
    await run(Account(db), 0, 500)
    assert await run(Account(db)) == (1000, "not_initial")


@pytest.mark.parametrize(
    "methods", [{"restore": lambda *_: None}, {"snapshot": lambda self: [b"%d" % self.cents, b" " * (1 << 20)]}]
)
async def test_a_state_that_cannot_be_reset_is_an_error_and_emptying_it_helps(run, db, methods):
    kind = type("Unresettable", (Account,), methods)
    await run(kind(db), 500)
    assert await run(kind(db)) == (1000, "not_initial", "applies_twice")
    db.execute("DROP TABLE account")
    assert await run(kind(db)) == (500,)


@pytest.mark.parametrize("snapshot", [lambda _: [], lambda _: [b"{}"], lambda _: None, lambda _: 1 / 0])
async def test_a_stub_snapshot_works_and_is_reported(run, snapshot):
    kind = type("Stub", (InMemory,), {"snapshot": snapshot})
    assert await run(kind(), 500) == (500,)
    assert await run(kind()) == (500, "unverified")


async def test_a_changed_initial_state_counts_and_is_reported_once(run):
    await run(InMemory(), 500, crash=True)
    assert await run(InMemory()) == (500,)
    assert await run(InMemory(7)) == (507, "not_initial")
    assert await run(InMemory(7)) == (507,)


async def test_a_machine_whose_snapshots_vary_is_never_restored(run):
    await run(InMemory(padding=os.urandom(16)), 500)
    for _ in range(2):
        assert await run(InMemory(padding=os.urandom(16))) == (500, "not_initial")


@pytest.mark.parametrize("spoil", [os.unlink, lambda path: path.write_bytes(b"damaged")])
async def test_a_directory_without_a_record_is_reported_once(run, tmp_path, spoil):
    await run(InMemory(), 500)
    spoil(tmp_path / "n1/initial-state")
    assert await run(InMemory()) == (500, "unverified")
    assert await run(InMemory()) == (500,)


async def test_a_kept_state_is_not_taken_for_the_initial_one(run, db, tmp_path):
    await run(Account(db), 500)
    (tmp_path / "n1/initial-state").unlink()
    assert await run(Account(db)) == (1000, "unverified")
    assert await run(Account(db)) == (1500, "not_initial", "applies_twice")


async def test_a_snapshot_ends_the_need_for_a_record(run, db, tmp_path):
    await run(Account(db), 500, then=Node.snapshot)
    assert await run(Account(db), 1) == (501,)
    assert await run(Account(db)) == (501,)
    assert not (tmp_path / "n1/initial-state").exists()
