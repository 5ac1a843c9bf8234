"""``check_state_machine`` accepts correct machines on disk and with versions, and names each planted fault."""

import os
import pickle
import random
import threading
import time
from contextlib import contextmanager, nullcontext, suppress
from functools import partial
from pathlib import Path

import pytest

from fencepost import ConfigurationError, DiskStateMachine, ProposalRejected, SqliteMachine
from fencepost.testing import Cluster, StateMachineFaulty, check_state_machine, simulate
from fencepost.testing.embedded.checking import kills

pytestmark = pytest.mark.slow

EXAMPLES = [("tea", 2), ("milk", 1), ("tea", -5), ("milk", -1), ("rice", 3), ("tea", 1)]
check = partial(check_state_machine, examples=EXAMPLES, other_processes=False)


class Stock(DiskStateMachine):
    """A correct machine in one file. Its snapshots of equal states differ."""

    def __init__(self, path):
        self.path, self.batch = path, {}

    def open(self):
        self.counts, self.marks = pickle.loads(self.path.read_bytes()) if self.path.exists() else ({}, {})
        return [self.marks[index] for index in sorted(self.marks)]

    def apply(self, context, command):
        item, by = command
        if (count := self.merged().get(item, 0) + by) < 0:
            self.reject(item)
        self.batch[item] = count
        return count

    def reject(self, item):
        raise ProposalRejected(f"too little {item}")

    def merged(self):
        return {item: count for item, count in (self.counts | self.batch).items() if count}

    def store(self, counts, marks):
        self.path.with_suffix(".new").write_bytes(pickle.dumps((counts, marks)))
        self.path.with_suffix(".new").replace(self.path)
        self.counts, self.marks, self.batch = counts, marks, {}

    def commit(self, index, bookmark, keep_from):
        self.store(self.merged(), {at: mark for at, mark in self.marks.items() if at >= keep_from} | {index: bookmark})

    def view(self):
        return nullcontext(self.counts)

    def snapshot(self):
        return nullcontext([pickle.dumps(self.counts), os.urandom(4)])

    def restore(self, chunks, index, bookmark):
        self.store(pickle.loads(b"".join(chunks)), {index: bookmark})

    def sync(self): ...
    def close(self): ...


FAULTS = []


def fault(message):
    def register(kind):
        FAULTS.append((kind, message))
        return kind

    return register


@fault("not deterministic")
class RandomReason(Stock):
    def reject(self, item):
        raise ProposalRejected(os.urandom(8).hex())


@fault("a new machine has bookmarks")
class SharedFile(Stock):
    def __init__(self, path):
        super().__init__(path.parent.with_name("shared"))


@fault("a rejected proposal leaves a trace")
class NoUndo(Stock):
    def reject(self, item):
        self.batch["rejected"] = 1
        super().reject(item)


@fault("depends on where batches end")
class UndoesTheBatch(Stock):
    def reject(self, item):
        self.batch = {}
        super().reject(item)


@fault("bookmarks from keep_from on, in order")
class SortsAsText(Stock):
    def open(self):
        super().open()
        return [self.marks[index] for index in sorted(self.marks, key=str)]


@fault("bookmarks from keep_from on")
class KeepsAll(Stock):
    def commit(self, index, bookmark, keep_from):
        super().commit(index, bookmark, 0)


@fault("bookmarks from keep_from on")
class DeletesOneMore(Stock):
    def commit(self, index, bookmark, keep_from):
        super().commit(index, bookmark, keep_from + 1)


@fault("does not survive a restart")
class StoresOnlyBookmarks(Stock):
    def store(self, counts, marks):
        super().store({}, marks)
        self.counts = counts


@fault(r"close\(\) does not roll back")
class CommitsAtClose(Stock):
    def close(self):
        self.store(self.merged(), self.marks)


@fault("a view does not show")
class DirtyView(Stock):
    def view(self):
        return nullcontext(self.merged())


@fault("a view does not show")
class MovingView(Stock):
    def store(self, counts, marks):
        self.counts.update(counts)
        super().store(counts, marks)


@fault("not atomic.*after a kill: after 0 proposals")
class TwoTransactions(Stock):
    def commit(self, *arguments):
        self.store(self.merged(), self.marks)
        super().commit(*arguments)


@fault(r"not durable after sync\(\): after a kill: open\(\) returned \[\]")
class WritesAtClose(Stock):
    def store(self, counts, marks):
        self.counts, self.marks, self.batch = counts, marks, {}

    def close(self):
        super().store(self.counts, self.marks)


@fault("the snapshot does not restore")
class EmptySnapshot(Stock):
    def snapshot(self):
        return nullcontext([pickle.dumps({})])


@fault("reading a snapshot on another thread raised")
class ThreadBoundSnapshot(Stock):
    def snapshot(self):
        own = threading.local()
        own.counts = self.counts
        return nullcontext(pickle.dumps(own.counts) for _ in range(1))


@fault("restore does not replace.*milk")
class Merges(Stock):
    def restore(self, chunks, index, bookmark):
        self.store(self.counts | pickle.loads(b"".join(chunks)), {index: bookmark})


@fault("restore does not replace.*open")
class KeepsBookmarks(Stock):
    def restore(self, chunks, index, bookmark):
        self.store(pickle.loads(b"".join(chunks)), self.marks | {index: bookmark})


@fault("restore does not roll back")
class RefusesInABatch(Stock):
    def restore(self, *arguments):
        assert not self.batch
        super().restore(*arguments)


@fault("the snapshot refers to state that changes later")
class LazySnapshot(Stock):
    def snapshot(self):
        return nullcontext(pickle.dumps(self.counts) for _ in range(1))


@fault("a restore that fails does not keep")
class ClearsFirst(Stock):
    def restore(self, *arguments):
        self.store({}, {})
        super().restore(*arguments)


@fault("re-raise")
class Swallows(Stock):
    def restore(self, *arguments):
        with suppress(Exception):
            super().restore(*arguments)


@fault("restore is not atomic")
class RestoresInTwoSteps(Stock):
    def restore(self, chunks, index, bookmark):
        self.store(pickle.loads(b"".join(chunks)), self.marks)
        self.store(self.counts, {index: bookmark})


@pytest.mark.parametrize(("kind", "message"), FAULTS)
def test_a_planted_fault_is_named(kind, message):
    with pytest.raises(StateMachineFaulty, match=message):
        check(kind)


@pytest.mark.parametrize("examples", [EXAMPLES, EXAMPLES[2:3], EXAMPLES * 12])
def test_a_correct_machine_passes(examples):
    check(Stock, examples=examples)


def test_a_view_that_blocks_others_is_reported(monkeypatch):
    lock = threading.Lock()

    class Locking(Stock):
        @contextmanager
        def view(self):
            with lock:
                yield self.counts

    monkeypatch.setattr("fencepost.testing.embedded.checking.disk_run.CALL_TIMEOUT_S", 1)
    with pytest.raises(StateMachineFaulty, match="has not returned"):
        check(Locking)


def test_an_opaque_view_needs_a_function_and_a_factory_needs_a_path(tmp_path):
    class Opaque(Stock):
        def view(self):
            return nullcontext(self.counts.copy)

    with pytest.raises(ConfigurationError, match="cannot read a view"):
        check(Opaque)
    check(Opaque, state=lambda view: view())
    with pytest.raises(ConfigurationError, match="new files"):
        check(lambda: Stock(tmp_path / "state"))


def test_a_state_that_is_given_as_a_cursor_is_compared_by_its_rows():
    with pytest.raises(StateMachineFaulty, match="leaves a trace"):
        check(NoUndo, state=lambda view: iter(view.items()))


def test_kills_are_limited_and_skip_the_holes_of_a_file(tmp_path, monkeypatch):
    def grow():
        for gigabytes in range(1, 11):
            os.truncate(tmp_path / "map", gigabytes << 30)

    (tmp_path / "map").touch()
    assert [image[0][1] >> 30 for image in kills.images_during(grow, tmp_path)] == [0, 1, 2, 10]
    monkeypatch.setattr(kills, "LINES_MAX", 1)
    assert kills.images_during(grow, tmp_path) == [((Path("map"), 10 << 30, ()),)]


def add(db, context, command):
    db.execute("INSERT OR IGNORE INTO stock (item, count) VALUES (?, 0)", command[:1])
    db.execute("UPDATE stock SET count = count + ? WHERE item = ?", command[::-1])
    return context.version


def stamp(db, context):
    db.execute("UPDATE stock SET count = ?", (time.gmtime().tm_year,))


def in_sqlite(path, migrations=("ALTER TABLE stock ADD note",)):
    schema = "CREATE TABLE stock (item TEXT PRIMARY KEY, count CHECK (count >= 0))"
    return SqliteMachine(path, schema=schema, apply=add, migrations=migrations, apply_on="all")


def test_the_sqlite_machine_passes_with_a_migration():
    check(in_sqlite, earlier={1: EXAMPLES}, other_processes=True)


def test_a_statement_may_use_what_a_new_cluster_allows():
    # The second proposal ends the check, which would otherwise take seconds.
    note = "iif(new.item = 'tea', datetime('now'), random())"
    trigger = f"CREATE TRIGGER noted AFTER INSERT ON stock BEGIN UPDATE stock SET note = {note}; END"
    with pytest.raises(StateMachineFaulty, match=r"proposal 2 raised .*random"):
        check(partial(in_sqlite, migrations=["ALTER TABLE stock ADD note", trigger]))


def test_a_statement_that_every_node_would_refuse_is_not_taken_for_a_rejection():
    trigger = "CREATE TRIGGER noted AFTER INSERT ON stock BEGIN UPDATE stock SET note = random(); END"
    with pytest.raises(StateMachineFaulty, match=r"proposal 1 raised .*random\(\) is not allowed"):
        check(partial(in_sqlite, migrations=["ALTER TABLE stock ADD note", trigger]))


def test_a_proposal_is_too_large_by_its_size_and_not_by_the_words_of_its_rejection():
    def apply(db, context, command):
        if command == "refused":
            raise ProposalRejected("its entry is too large for the shelf")
        db.execute("INSERT INTO notes VALUES (?)", [random.Random(1).randbytes(command)])
        return "x" * min(command, 500_000)

    machine = partial(SqliteMachine, schema="CREATE TABLE notes (text)", apply=apply)
    check(machine, examples=[1, "refused", 2])
    with pytest.raises(StateMachineFaulty, match="proposal 1 cannot be recorded, because its entry is too large"):
        check(machine, examples=[(16 << 20) - 100_000])


def test_a_migration_that_reads_the_date_is_found():
    with pytest.raises(StateMachineFaulty, match="date, after the migration to version 2 state"):
        check(partial(in_sqlite, migrations=[stamp]), earlier={1: EXAMPLES}, other_processes=True)


class Versioned:
    machine_version = 3
    seen = ()

    def apply(self, context, command):
        assert context.version == command
        self.seen += (context.time_ns,)

    def migrate(self, context):
        self.seen += (context.version,)

    def snapshot(self):
        return [pickle.dumps(self.seen)]

    def restore(self, chunks):
        self.seen = pickle.loads(b"".join(chunks))


def test_a_machine_in_memory_is_checked_under_each_version():
    class Forgetful(Versioned):
        def migrate(self, context):
            self.unit = "cents"

    check(Versioned, examples=[3], earlier={1: [1, 1], 2: [2]})
    with pytest.raises(StateMachineFaulty, match=r"after the migration to version 2 state\.unit is missing"):
        check(Forgetful, examples=[3])
    with pytest.raises(StateMachineFaulty, match="proposal 2 raised"):
        check(Versioned, examples=[3, 2])
    with pytest.raises(ConfigurationError, match="3 is not an earlier version"):
        check(Versioned, examples=[3], earlier={3: [3]})


def test_a_simulated_cluster_of_sqlite_machines_recovers_and_repeats_with_its_seed():
    async def main():
        async with Cluster(3, machine=in_sqlite, snapshot_entries=5, retained_entries=1) as cluster:
            lost = await cluster.follower()
            applied = [await cluster.nodes[lost].propose(("tea", 1), id=f"tea-{n}") for n in range(20)]
            await cluster.stop(*cluster.names)
            (cluster.folder / f"{lost}.state").unlink()
            await cluster.start()
            assert (await cluster.nodes[lost].propose(("tea", 1), id="tea-19")).replayed
            for node in cluster.nodes.values():
                assert await node.read(lambda db: db.execute("SELECT count FROM stock").fetchone()[0]) == 20
            return applied, [node.status for node in cluster.nodes.values()]

    assert simulate(main(), seed=1) == simulate(main(), seed=1)
