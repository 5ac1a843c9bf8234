"""The indexes of ids and streams against a model. With small limits, they are often stored and reloaded."""

import random
from collections import defaultdict
from contextlib import closing
from functools import partial

import pytest

from fencepost import ApplyContext
from fencepost.api.records import Append, Appended, AppendStatus, ReadRecords
from fencepost.embedded.log import ids, queries, streams, tables
from fencepost.embedded.log.changes import Appends, Convert, FirstAppend, FirstAppends, Truncate
from fencepost.embedded.log.machine import LogMachine
from fencepost.raft.core import id_index

pytestmark = pytest.mark.slow

TABLES = ("head", "chunks", "ids", "appends", "shards", "links", "streams", "milestones", "progress")


@pytest.fixture(autouse=True)
def small(monkeypatch):
    for module, limits in {
        streams: {"MILESTONE": 4, "LINKS_IN_A_ROW": 5, "FREEZE_STREAMS": 12, "FREEZE_RECORDS": 60, "SLICE_TIPS": 3},
        queries: {"MILESTONE": 4},
        id_index: {"RECENT_MIN": 2, "SHARD_IDS_MAX": 64},
        ids: {"_FIRST_BITS": 63, "CONVERTED_AT_ONCE": 7},
        tables: {"IDS_KEPT": 100},
    }.items():
        for name, value in limits.items():
            monkeypatch.setattr(module, name, value)


class Replica:
    def __init__(self, path):
        self.machine, self.index = LogMachine(path), 0
        self.machine.open()

    def apply(self, change):
        self.index += 1
        context = ApplyContext(self.index, 1, self.index, 2)
        result = self.machine.migrate(context) if change is None else self.machine.apply(context, change)
        self.machine.commit(self.index, b"bookmark", self.index)
        return result

    def restart(self):
        self.machine.close()
        self.machine.open()

    def rows(self):
        with self.machine.view() as db:
            return {name: db.execute(f"SELECT * FROM {name}").fetchall() for name in TABLES}

    def read(self, request):
        with self.machine.view() as db:
            found = queries.find(request, 1, partial(self.machine.state.tips.glimpse, request.stream), db)
            records = queries.records_of(request, found, None, db) if found.page.start <= found.page.last else []
        return found.page.last, [(each.version, each.offset) for each in records]

    def close(self):
        self.machine.close()


class Model:
    def __init__(self):
        self.first, self.last, self.streams, self.ids = 1, 0, defaultdict(list), {}

    def append(self, append):
        for stream, expected in (append.expected or {}).items():
            if len(self.streams[stream]) != expected:
                return Appended(AppendStatus.CONFLICT, len(self.streams[stream]), stream)
        names = append.streams if isinstance(append.streams, list) else [append.streams] * len(append.records)
        for name in names:
            self.last += 1
            self.streams[name].append(self.last)
        self.ids[append.id] = self.last, append
        return Appended(AppendStatus.APPENDED, self.last)

    def new_append(self, chance, has_streams):
        records = [chance.randbytes(3) for _ in range(chance.choice([1, 1, 1, 4]))]
        names = [f"s{int(chance.paretovariate(0.4)) % 60}" for _ in records]
        expected = {name: len(self.streams[name]) for name in names if chance.random() < 0.3}
        where = chance.choice([(None, None), (expected, names), (expected, names[0])]) if has_streams else ()
        return Append(chance.randbytes(8).hex(), records, *where)


@pytest.mark.parametrize("seed", range(4))
def test_a_replica_that_keeps_restarting_has_the_answers_of_the_model_and_the_rows_of_one_that_runs_on(tmp_path, seed):
    chance, model = random.Random(seed), Model()
    with closing(Replica(tmp_path / "a")) as steady, closing(Replica(tmp_path / "b")) as restless:

        def apply(change):
            result = steady.apply(change)
            assert restless.apply(change) == result
            return [Appended(*x) if type(x) is tuple else x for x in result] if type(result) is list else result

        def proposal_of(appends):
            return Appends(appends) if step >= 0 else FirstAppends([FirstAppend(x.id, x.records) for x in appends])

        for step in range(-20, 250):
            if step == 0:
                apply(None)
            appends = [model.new_append(chance, step >= 0) for _ in range(chance.randint(1, 6))]
            assert apply(proposal_of(appends)) == [model.append(each) for each in appends]
            kept = [each for n, each in enumerate(reversed(model.ids.values())) if n < 100 or each[0] >= model.first]
            offset, earlier = chance.choice(kept)
            repeats = [earlier, Append(earlier.id, [b"other"])]
            assert apply(proposal_of(repeats)) == [Appended(AppendStatus(n), offset) for n in (1, 3)]
            if step < 0:
                continue
            if step % 3 == 0:
                apply(Convert())
            if chance.random() < 0.1:
                model.first = apply(Truncate(chance.randint(model.first, model.last + 1))).offset
            if chance.random() < 0.3:
                restless.restart()
            name, backwards = chance.choice([name for name in model.streams if name]), chance.random() < 0.5
            left = [each for each in enumerate(model.streams[name], 1) if each[1] >= model.first]
            wanted = len(model.streams[name]), left[::-1] if backwards else left
            assert restless.read(ReadRecords(stream=name, backwards=backwards)) == wanted
        assert (rows := steady.rows()) == restless.rows()
    assert (rows["ids"], len(rows["shards"]) > 2, len(rows["streams"]) > 20) == ([], True, True)
    assert rows["appends"][0][0] > 100
    assert rows["links"][0][0] > 100
    assert all(offset >= model.first for _, _, offset in rows["milestones"])


def test_an_id_that_only_shares_a_hash_is_refused_and_never_taken_for_a_repeat(tmp_path, monkeypatch):
    monkeypatch.setattr(id_index, "hash_of", len)
    with closing(Replica(tmp_path / "a")) as replica:
        replica.apply(None)
        statuses = [replica.apply(Appends([Append(name, [b"x"])]))[0].status for name in ("a", "b", "a")]
    assert statuses == [AppendStatus.APPENDED, AppendStatus.ID_REUSED, AppendStatus.REPLAYED]


def test_a_view_from_before_a_streams_tip_was_stored_does_not_take_the_stream_for_empty(tmp_path):
    with closing(Replica(tmp_path / "a")) as replica:
        replica.apply(None)
        replica.apply(Appends([Append("first", [b"x"], None, "ada")]))
        with replica.machine.view() as old:
            assert tables.head_of(old).last == 1
            for number in range(60):
                replica.apply(Appends([Append(f"id-{number}", [b"x"], None, f"s{number}")]))
            glimpse = partial(replica.machine.state.tips.glimpse, "ada")
            assert glimpse().tip.version == 0
            assert queries.find(ReadRecords(stream="ada"), 1, glimpse, old) == glimpse()
        assert replica.read(ReadRecords(stream="ada")) == (1, [(1, 1)])
