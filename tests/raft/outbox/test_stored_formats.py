"""Logs and snapshots that a release wrote must keep their meaning.

Each file in ``stored/`` is a zlib-compressed MessagePack map: the ``entries`` of a random log with every type of
record, and the ``snapshot`` and ``digests`` that they led to. Version 0.2.0 wrote those of levels 1 and 2. Never
regenerate them: a failure here means that stored data would not load, or that nodes of two versions would diverge.
"""

import zlib
from pathlib import Path

import msgspec
import pytest

from fencepost.raft.core.command_state import CommandState
from fencepost.raft.core.entry import Entry, EntryKind
from fencepost.raft.node.apply.machines import Applier
from fencepost.raft.node.apply.plain_log import PlainLog
from fencepost.raft.outbox import codec
from fencepost.raft.outbox.invariants import check
from fencepost.raft.outbox.machine import OutboxMachine


@pytest.fixture(params=[1, 2])
def stored(request):
    data = (Path(__file__).parent / "stored" / f"level-{request.param}.bin").read_bytes()
    return msgspec.msgpack.decode(zlib.decompress(data))


def empty():
    outbox = OutboxMachine()
    return outbox, Applier({EntryKind.OUTBOX: outbox, EntryKind.EMBEDDED: PlainLog()})


def test_a_stored_snapshot_loads(stored):
    outbox, applier = empty()
    applier.adopt(applier.prepare(stored["snapshot"]), stored["entries"][-1][0])
    check(outbox)
    assert applier.digests() == dict(stored["digests"])
    assert {each.state for each in outbox.commands.values()} == set(CommandState)
    assert all([outbox.elections, outbox.activations, outbox.tokens, any(outbox.retention)])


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
