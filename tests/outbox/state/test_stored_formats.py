"""Logs and snapshots that a release wrote must keep their meaning.

Each file in ``stored/`` is a zlib-compressed MessagePack map: the ``entries`` of a random log with every type of
record, and the ``snapshot`` and ``digests`` that they led to. Version 0.2.0 wrote those of levels 1 and 2, 0.3.0 that
of level 3, and 0.4.0 that of level 4. Never regenerate them: a failure here means that stored data would not load, or
that nodes of two versions would diverge.
"""

import zlib
from pathlib import Path

import msgspec
import pytest

from fencepost.machines.shared_log import state_machines
from fencepost.outbox.state import codec
from fencepost.outbox.state.command_state import CommandState
from fencepost.outbox.state.invariants import check
from fencepost.outbox.state.machine import OutboxMachine
from fencepost.raft.core.entry import Entry, EntryKind
from fencepost.raft.node.apply.machines import Applier
from fencepost.raft.node.apply.plain_log import PlainLog


def read(level):
    data = (Path(__file__).parent / "stored" / f"level-{level}.bin").read_bytes()
    return msgspec.msgpack.decode(zlib.decompress(data))


@pytest.fixture(params=[1, 2, 3, 4])
def stored(request):
    return read(request.param)


def empty():
    outbox = OutboxMachine()
    return outbox, Applier(state_machines(outbox, PlainLog()))


def test_a_stored_snapshot_loads(stored):
    outbox, applier = empty()
    applier.adopt(applier.prepare(stored["snapshot"]), stored["entries"][-1][0])
    check(outbox)
    assert applier.digests() == dict(stored["digests"])
    assert {each.state for each in outbox.commands.values()} == set(CommandState)
    assert all([outbox.elections, outbox.activations, outbox.tokens, any(outbox.retention)])


def test_the_records_that_level_3_added_are_loaded():
    stored = read(3)
    types = {data[1] for _, _, kind, _, data in stored["entries"] if kind == EntryKind.OUTBOX}
    assert types == set(range(codec.SUBMIT, codec.RETRY + 1))
    outbox, applier = empty()
    applier.adopt(applier.prepare(stored["snapshot"]), stored["entries"][-1][0])
    assert {name: pause.note for name, pause in applier.cluster.pauses.items()} == {"mail": "maintenance"}
    assert all([outbox.fenced_terms, outbox.purge.index, outbox.on_end, outbox.incarnations, outbox.archive.hidden])
    assert outbox.index_queue
    assert all(each.metadata == {"tenant": each.command_id} for each in outbox.index_queue.values())
    commands = outbox.commands
    assert (commands["s0"].metadata, commands["a0"].metadata) == ({"tenant": "s0"}, {"tenant": "a0"})
    assert "a0" not in outbox.by_id, "this command is archived"
    # A restore left it uncertain whether these two commands were executed.
    uncertain = [(commands[name].state, commands[name].maybe_applied) for name in ("s8", "s9")]
    assert uncertain == [(CommandState.COMMITTED, True), (CommandState.IN_DOUBT, True)]


def test_the_records_that_level_4_added_are_loaded():
    stored = read(4)
    records = [codec.decode(data) for _, _, kind, _, data in stored["entries"] if kind == EntryKind.OUTBOX]
    assert any(each.follow_up_id for each in records if type(each) is codec.Enqueue)
    outbox, applier = empty()
    applier.adopt(applier.prepare(stored["snapshot"]), stored["entries"][-1][0])
    assert (outbox.level, "cards" in outbox.strengthened, bool(outbox.newer_endings)) == (4, True, True)
    ended = [(outbox.commands[name].state, outbox.commands[name].maybe_applied) for name in ("naked", "declined")]
    assert ended == [(CommandState.DEAD, False), (CommandState.FAILED, False)]


def test_a_stored_log_leads_to_the_stored_snapshot(stored):
    _, applier = empty()
    for fields in stored["entries"]:
        applier.apply([Entry(*fields)])
    assert applier.digests() == dict(stored["digests"])
    assert list(applier.capture()) == stored["snapshot"]


def test_stored_entries_are_encoded_as_before(stored):
    entries = [data for _, _, kind, _, data in stored["entries"] if kind == EntryKind.OUTBOX]
    assert {data[1] for data in entries} >= set(range(codec.SUBMIT, codec.RETENTION + 1))
    assert [codec.encode(codec.decode(data)) for data in entries] == entries
