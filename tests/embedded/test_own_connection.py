"""A machine in memory whose state is in a ``sqlite3`` connection, which refuses all threads but its own."""

import sqlite3
import threading

import pytest
from structlog.testing import capture_logs

from fencepost import Node, ProposalAbandoned
from fencepost.machines.hosts.memory.preparing import ITEMS_MAX, OBJECTS_MAX, prepare_state
from fencepost.testing import Cluster

from ..waiting import eventually_async

SLOW, ENDURE = pytest.mark.slow, pytest.mark.endure


class Connection(sqlite3.Connection):
    def __del__(self):
        """Python would warn that it is still open, but only its own thread could close it."""


def connect(**options):
    return sqlite3.connect(":memory:", isolation_level=None, factory=Connection, **options)


class Sums:
    def __init__(self, **options):
        self.db, self.options, self.threads = connect(**options), options, []
        self.db.execute("CREATE TABLE amounts (amount)")

    def apply(self, index, term, amount: int) -> int:
        self.db.execute("INSERT INTO amounts VALUES (?)", (amount,))
        if amount < 0:
            raise KeyError(amount)
        return self.total()

    def total(self):
        return self.db.execute("SELECT coalesce(sum(amount), 0) FROM amounts").fetchone()[0]

    def snapshot(self):
        return [self.db.serialize()]

    def restore(self, chunks):
        self.db.deserialize(b"".join(chunks))


class Dumping(Sums):
    """Its chunks come from a cursor on a copy, after one that any thread can read."""

    def snapshot(self):
        self.db.backup(copy := connect())
        return (line.encode() for part in (["BEGIN; COMMIT;"], copy.iterdump()) for line in part)

    def restore(self, chunks):
        self.db = connect()
        self.db.executescript(b"".join(chunks).decode())


class Opening(Sums):
    """Its ``prepare`` opens the next connection."""

    def prepare(self, chunks):
        self.threads.append(threading.get_ident())
        (db := connect(**self.options)).deserialize(b"".join(chunks))
        return {"db": db}

    def adopt(self, prepared):
        self.db = prepared["db"]


class Asking(Sums):
    """Its ``prepare`` reads from the live connection."""

    def prepare(self, chunks):
        data = b"".join(chunks)
        self.db.execute("PRAGMA page_size")
        return data

    def adopt(self, prepared):
        self.db.deserialize(prepared)


class Decoding(Asking):
    def prepare(self, chunks):
        self.threads.append(threading.get_ident())
        return b"".join(chunks)


@pytest.mark.parametrize(
    "kind", [pytest.param(Opening, marks=SLOW), pytest.param(Dumping, marks=SLOW), pytest.param(Asking, marks=ENDURE)]
)
async def test_it_starts_closes_is_reset_rebuilt_and_restored(tmp_path, kind):
    cluster, machine = Cluster(1, machine=kind, folder=tmp_path), kind()
    settings = cluster.settings_of("n1")
    with capture_logs() as logs:
        for total in (1, 2):  # The second start resets the machine, and replays the log.
            async with Node(settings, machine, on_error="abandon") as node:
                assert (await node.propose(1)).result == total
    assert not [each for each in logs if each["event"].startswith("state_machine_")]
    async with Node(settings, machine, on_error="abandon") as node:
        assert await node.read(machine.total) == 2
        assert await node.snapshot()
        with pytest.raises(ProposalAbandoned):
            await node.propose(-100)
        assert (await node.propose(1)).result == 3
    async with Node(settings, kind(), on_error="abandon") as node:
        assert (await node.propose(1)).result == 4


@pytest.mark.slow
async def test_it_installs_the_leaders_snapshot():
    async with Cluster(3, machine=Opening, retained_entries=0) as cluster:
        await cluster.stop("n3")
        for amount in (1, 2, 3):
            await cluster.nodes["n1"].propose(amount)
        for name in ("n1", "n2"):
            await cluster.nodes[name].read(int)
            await cluster.nodes[name].snapshot()
        await cluster.start("n3")
        machine = cluster.machines["n3"]
        await eventually_async(lambda: machine.total() == 6)
        assert machine.threads[-1] == threading.get_ident()
        assert (await cluster.nodes["n3"].propose(4)).result == await cluster.nodes["n3"].read(machine.total) == 10


@pytest.mark.slow
@pytest.mark.parametrize("make", [Decoding, lambda: Opening(check_same_thread=False)])
async def test_a_prepare_that_works_on_a_thread_stays_off_the_loop(tmp_path, make):
    cluster = Cluster(1, machine=make, folder=tmp_path)
    async with Node(cluster.settings_of("n1"), make()) as node:
        await node.propose(1)
        await node.snapshot()
    async with Node(cluster.settings_of("n1"), machine := make()) as node:
        assert await node.read(machine.total) == 1
    [thread] = machine.threads
    assert thread != threading.get_ident()


def test_an_error_that_no_thread_has_caused_is_raised_on_the_loop():
    machine = Opening()
    machine.prepare = lambda chunks: 1 / 0
    prepared = prepare_state(machine, iter([]))
    with pytest.raises(ZeroDivisionError):
        prepared()


@pytest.mark.parametrize(
    ("depth", "items", "is_found"), [(10, ITEMS_MAX, True), (10, ITEMS_MAX + 1, False), (OBJECTS_MAX, 1, False)]
)
def test_the_chunks_are_kept_only_if_a_bounded_search_finds_a_connection(depth, items, is_found):
    machine, chunks = Opening(), iter([b"a"])
    machine.db, machine.prepare = [machine.db] * items, lambda given: given
    for _ in range(depth):
        machine.db = [machine.db]
    assert (prepare_state(machine, chunks)() is not chunks) is is_found


def test_the_search_runs_none_of_the_programs_code():
    class Rows(dict):
        def __len__(self):
            raise sqlite3.ProgrammingError("this is another thread")

    machine = Decoding()
    machine.rows = Rows()
    assert prepare_state(machine, iter([b"a"]))() == b"a"
