"""A machine that does not start in its initial state is reset or reported, and one that works is left alone."""

import json
import os
import sqlite3
from contextlib import closing

import pytest
from structlog.testing import capture_logs

from fencepost import ConfigurationError, FencepostError, Node
from fencepost.storage.statefiles import write_state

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


class Silent(Account):
    def apply(self, index: int, term: int, cents: int) -> None:
        Account.apply(self, index, term, cents)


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
                await node.close(hand_over=not crash)
        events = [line["event"].partition("state_machine_")[2] for line in logs]
        return balance, *(each for each in events if each not in ("", "restore_failed"))

    return run


CRASHES = pytest.mark.parametrize("crash", [False, True])


@CRASHES
@pytest.mark.parametrize("padding", [0, 1 << 20])
async def test_a_state_that_was_kept_is_reset_at_every_start_and_ids_keep_their_results(run, db, crash, padding):
    async def retry(node):
        assert [(await node.propose(cents, id=f"deposit-{cents}")).result for cents in (0, 500)] == [0, 500]

    kind = type("Padded", (Account,), {"snapshot": lambda self: [b"%d" % self.cents, b" " * padding]})
    assert await run(kind(db), 0, 500, crash=crash) == (500,)
    assert await run(kind(db), then=retry, crash=crash) == (500, "reset")
    assert await run(kind(db), 1, crash=crash) == (501, "reset")
    assert await run(type("NextRelease", (kind,), {})(db)) == (501, "reset")


async def test_a_file_is_reset_after_a_crash_and_a_release_although_it_has_more_words_than_at_first(run, tmp_path):
    def snapshot(self):
        return [b"%d" % self.cents, b"paid" * bool(self.cents)]

    methods = {"snapshot": snapshot, "restore": lambda self, chunks: Account.restore(self, chunks[:1])}
    with closing(sqlite3.connect(tmp_path / "account.db", isolation_level=None)) as db:
        await run(type("First", (Silent,), methods)(db), 500, crash=True)
        methods["apply"] = lambda self, index, term, cents: Silent.apply(self, index, term, cents)
        assert await run(type("Second", (Silent,), methods)(db)) == (500, "reset")


async def test_a_machine_that_raises_for_an_old_command_is_reset(run, db):
    db.execute("CREATE TABLE account (cents CHECK (cents < 600))")
    db.execute("INSERT INTO account VALUES (0)")
    await run(Account(db), 500)
    assert await run(Account(db)) == (500, "reset")


@CRASHES
async def test_a_machine_that_skips_what_it_has_keeps_it(run, db, crash):
    class Quiet(Skipping):  # After a crash, a result that shows the balance would make the replay differ.
        def apply(self, index: int, term: int, cents: int) -> int:
            return super().apply(index, term, cents) * (not crash)

    await run(Quiet(db), 500, crash=crash)
    assert await run(Quiet(db), 500, 1, crash=crash) == (501, "reset")
    assert await run(Quiet(db)) == (501, "unverified")


async def test_a_release_that_cannot_apply_an_old_command_does_not_cost_the_state(run, db):
    await run(Account(db), 500, crash=True)
    with pytest.raises(FencepostError, match="ZeroDivisionError"):
        await run(type("Broken", (Account,), {"apply": lambda *_: 1 / 0})(db))
    assert await run(Account(db)) == (500,)


@CRASHES
@pytest.mark.parametrize("restore", [lambda *_: None, InMemory.restore])
async def test_a_state_that_cannot_be_reset_is_refused_and_emptying_it_helps(run, db, restore, crash):
    kind = type("Unresettable", (Account,), {"restore": restore})
    await run(kind(db), 500, crash=crash)
    with pytest.raises(ConfigurationError, match="would count twice"):
        await run(kind(db))
    assert kind(db).cents == 500
    db.execute("DROP TABLE account")
    assert await run(kind(db)) == (500,)


@pytest.mark.parametrize("rest", [{}, {"count": 0}])
async def test_a_state_that_restore_only_adds_to_is_refused_after_a_crash(run, rest):
    saved = {}

    class Merging:
        def __init__(self):
            self.values = rest | saved

        cents = property(lambda self: self.values.get("cents", 0))

        def apply(self, index: int, term: int, cents: int) -> None:
            self.values |= {"cents": self.cents + cents} | dict.fromkeys(rest, index)
            saved.update(self.values)

        def snapshot(self):
            return [json.dumps(self.values).encode()]

        def restore(self, chunks):
            self.values.update(json.loads(b"".join(chunks)))

    await run(Merging(), 500, crash=True)
    with pytest.raises(ConfigurationError, match="would count twice"):
        await run(Merging())
    saved.clear()
    assert await run(Merging()) == (500,)


async def test_an_initial_state_that_was_changed_on_purpose_counts_once_the_record_is_deleted(run, db, tmp_path):
    kind = type("Unresettable", (Account,), {"restore": lambda *_: None, "apply": Silent.apply})
    await run(kind(db), 500, crash=True)
    db.execute("UPDATE account SET cents = 7")
    with pytest.raises(ConfigurationError, match="would count twice") as refusal:
        await run(kind(db))
    os.unlink(refusal.value.next_step.rpartition("delete ")[2])
    assert await run(kind(db)) == (507, "unverified")


@pytest.mark.parametrize("snapshot", [lambda _: [], lambda _: [b"{}"], lambda _: None, lambda _: 1 / 0])
async def test_a_stub_snapshot_works(run, snapshot):
    kind = type("Stub", (InMemory,), {"snapshot": snapshot})
    assert await run(kind(), 500) == (500,)
    assert await run(kind()) == (500,)


@CRASHES
async def test_another_initial_state_does_not_change_the_past(run, crash):
    kind = type("Restoring", (InMemory,), {"restore": lambda self, chunks: setattr(self, "cents", int(chunks[0]))})
    await run(kind(), 500, crash=crash)
    assert await run(type("NextRelease", (kind,), {})(7)) == (500, "reset")


async def test_another_initial_state_counts_before_the_first_proposal(run):
    await run(InMemory())
    assert await run(InMemory(7), 500) == (507,)
    assert await run(InMemory(7)) == (507,)


async def test_a_machine_whose_snapshots_vary_needs_no_restore(run):
    await run(InMemory(padding=os.urandom(16)), 500)
    for _ in range(2):
        assert await run(InMemory(padding=os.urandom(16))) == (500, "not_initial")


async def test_an_initial_set_whose_order_varies_is_no_kept_state(run):
    class Pool(InMemory):
        """Each process has its own order of a set, which ``padding`` stands for."""

        def restore(self, chunks):
            self.cents = int(chunks[0])

    await run(Pool(padding=b" a,b"), 500)
    assert await run(Pool(padding=b" b,a"), -500) == (0,)
    assert await run(Pool(padding=b" b,a")) == (0,)


@pytest.mark.parametrize("spoil", [os.unlink, lambda path: path.write_bytes(b"damaged")])
async def test_a_directory_without_a_record_is_reported(run, tmp_path, spoil):
    await run(InMemory(), 500)
    spoil(tmp_path / "n1/initial-snapshot")
    assert await run(InMemory()) == (500, "unverified")


async def test_the_record_of_the_previous_release_is_used(run, db, tmp_path):
    async def write_record(node):
        directory = node._started.server.directory
        body = {"instance_id": directory.instance_id, "chunks": [b"0"]}
        write_state(directory.disk, directory.path / "initial-state", "initial-state", body)
        (directory.path / "initial-snapshot").unlink()

    await run(Account(db), 500, then=write_record, crash=True)
    assert await run(Account(db)) == (500, "reset")


async def test_a_snapshot_ends_the_need_for_a_record(run, db, tmp_path):
    await run(Account(db), 500, then=Node.snapshot)
    assert await run(Account(db), 1) == (501,)
    assert await run(Account(db)) == (501,)
    assert not (tmp_path / "n1/initial-snapshot").exists()
