"""examples/event_store: the recorder tests of the `eventsourcing` package, and an application, on a real node."""

import asyncio
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from itertools import product
from threading import Barrier
from uuid import uuid4

import pytest
from eventsourcing import persistence as es
from eventsourcing.tests import persistence as theirs

from fencepost import Log, RecordsTruncated
from fencepost.testing import Cluster
from tests.project.tree import ROOT

from .programs import Processes, copied, module

pytestmark = pytest.mark.slow

log_store = module(ROOT / "examples" / "event_store" / "log_store.py")
program = module(ROOT / "examples" / "event_store" / "run.py")


@pytest.fixture
def env(tmp_path, monkeypatch):
    """The settings of an application. The node runs in another thread, because the package blocks."""
    monkeypatch.setitem(sys.modules, "log_store", log_store)
    with ThreadPoolExecutor(1) as thread, closing(asyncio.new_event_loop()) as loop:
        thread.submit(loop.run_forever)

        def wait_for(call):
            return asyncio.run_coroutine_threadsafe(call, loop).result()

        try:
            cluster = wait_for(Cluster(1, machine=Log, folder=tmp_path).__aenter__())
            yield {"PERSISTENCE_MODULE": "log_store", "FENCEPOST_ENDPOINTS": ",".join(cluster.endpoints)}
            wait_for(cluster.__aexit__(None, None, None))
        finally:
            loop.call_soon_threadsafe(loop.stop)
            thread.shutdown()


@pytest.fixture
def factory(env):
    with closing(es.InfrastructureFactory.construct(env)) as made:
        yield made


class OnANode:
    @pytest.fixture(autouse=True)
    def _keep(self, factory):
        self.factory = factory


class TestAggregateRecorder(OnANode, theirs.AggregateRecorderTestCase):
    def create_recorder(self):
        return self.factory.aggregate_recorder()


class TestAggregateRecorderFromZeroWithTextIds(TestAggregateRecorder):
    INITIAL_VERSION = 0

    def new_originator_id(self):
        return str(uuid4())


class TestApplicationRecorder(OnANode, theirs.ApplicationRecorderTestCase):
    def create_recorder(self):
        return self.factory.application_recorder()


def events(name, *versions):
    return [es.StoredEvent(name, version, "topic", b"") for version in versions]


@pytest.mark.parametrize("first", [0, 1])
def test_every_range_has_the_right_versions(factory, first):
    recorder, versions = factory.aggregate_recorder(), range(first, first + 3)
    recorder.insert_events(events("a", *versions))
    bounds = (None, *range(-2, 5))
    for gt, lte, desc, limit in product(bounds, bounds, (False, True), (None, 1)):
        wanted = [n for n in versions if (gt is None or n > gt) and (lte is None or n <= lte)]
        found = recorder.select_events("a", gt=gt, lte=lte, desc=desc, limit=limit)
        assert found == events("a", *sorted(wanted, reverse=desc)[:limit])


def test_gaps_snapshots_and_a_truncated_history_are_refused(env, factory):
    recorder = factory.aggregate_recorder()
    recorder.insert_events(events("a", 1, 2))
    for wrong in (events("a", 4), events("a", 0), events("b", 2), events("b", 1, 3), events("b", 1) + events("a", 2)):
        with pytest.raises(es.IntegrityError):
            recorder.insert_events(wrong)
    assert recorder.log.info().last == 2
    with pytest.raises(es.NotSupportedError, match="snapshots"):
        program.Bank(env | {"IS_SNAPSHOTTING_ENABLED": "y"})
    recorder.log.truncate(before=2)
    with pytest.raises(RecordsTruncated):
        recorder.select_events("a")


def test_of_two_writers_that_have_seen_the_same_version_one_wins(env, monkeypatch):
    with program.Bank(env) as bank:
        bank.save(account := program.Account(500))
        both_have_read, newest = Barrier(2), bank.recorder.newest

        def newest_in_step(stream):
            record = newest(stream)
            both_have_read.wait(30)
            return record

        def withdraw():
            (copy := bank.account(account.id)).change(-400)
            bank.save(copy)

        monkeypatch.setattr(bank.recorder, "newest", newest_in_step)
        with ThreadPoolExecutor(2) as threads:
            tries = [threads.submit(withdraw) for _ in range(2)]
        assert {type(each.exception()) for each in tries} == {type(None), es.IntegrityError}
        assert bank.account(account.id).cents == 100


def test_applications_that_share_a_log_see_only_their_own_events(factory):
    ours, other = (log_store.ApplicationRecorder(factory.client.log(log_store.Event), name) for name in "ab")
    many = log_store.PAGE + 1
    ours.insert_events(events("same", 1))
    assert other.max_notification_id() is None
    other.insert_events(events("same", *range(many)))
    assert ours.max_notification_id() == 1
    ours.insert_events(events("same", 2, 3))
    assert [each.id for each in ours.select_notifications(None, 2)] == [1, many + 2]
    assert ours.select_events("same") == events("same", 1, 2, 3)


def test_the_program_refuses_the_second_withdrawal(tmp_path):
    with Processes(copied("event_store", tmp_path)) as processes:
        assert processes.run("run.py") == "the second withdrawal was refused\nada has 100, and bob has 400\n"
