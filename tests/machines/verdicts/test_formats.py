"""The log and the machines' files store these bytes from feature level 7 on, so they must never change."""

import pytest
from msgspec import msgpack

from fencepost.api.proposals.envelope import Recorded, decode_recorded, encode_recorded, proposal_in
from fencepost.machines.applying.marks import (
    NOT_EXECUTED,
    as_told,
    is_known,
    mark_of,
    mark_of_scan,
    pack,
    unpack,
)
from fencepost.machines.verdicts.messages import Failure, Report, encoded, report_in
from fencepost.outbox.state.codec import Enqueued
from fencepost.raft.core.entry import Entry, EntryKind
from fencepost.raft.node.apply import verdicts
from fencepost.raft.node.apply.cluster import decode_change, encode_change
from fencepost.storage.directory.formatting import MACHINE_STANDING
from fencepost.storage.statefiles import write_state
from fencepost.transport.wire.codec import decode_body

from ..disk.support import pass_time, simulated
from ..sqlite.support import CONTEXT, batch, opened
from .support import Stores, corrected

RECORDS = {
    '{"type":"admitted","version":2,"features":[4,9],"library":"3.40.1","rules":1,"votes":true}': verdicts.Admitted(
        2, (4, 9), "3.40.1", 1, True
    ),
    '{"type":"admitted","version":1,"features":[],"library":"","rules":3,"votes":true,"on_leader":true}': (
        verdicts.Admitted(1, (), "", 3, True, True)
    ),
    '{"type":"settled","after":5,"through":7,"marks":"gQIB","build":"b","firm":true}': verdicts.Settled(
        5, 7, pack(5, {6: 0, 7: 1}), "b", True
    ),
    '{"type":"abandoned","index":6,"error":"E: e","version":2,"build":"b"}': verdicts.Abandoned(6, "E: e", 2, "b"),
    '{"type":"split","what":"w"}': verdicts.Split("w"),
    '{"type":"keep","node":"n1"}': verdicts.Keep("n1"),
    '{"type":"dismiss","through":6}': verdicts.Dismiss(6),
    '{"type":"allow-version","version":2}': verdicts.AllowVersion(2),
    '{"type":"scan","table":"t","after":"AQ=="}': verdicts.Scan("t", b"\x01"),
    '{"type":"scanned","firm":true}': verdicts.Scanned(True),
    '{"type":"shrink"}': verdicts.Shrink(),
}


@pytest.mark.parametrize(("text", "record"), RECORDS.items(), ids=[type(each).__name__ for each in RECORDS.values()])
def test_records(text, record):
    assert encode_change(record) == text.encode()
    assert decode_change(Entry(9, 1, EntryKind.CLUSTER, 0, text.encode())) == record


def test_a_report_has_the_fields_of_the_previous_release():
    report = Report(1, 2, 3, {3: 9}, 4, True, "b", 5, Failure(6, 7, "E", True), 8, "d", False, True, is_edited=True)
    fields = [1, 2, 3, {3: 9}, 4, True, True, True, "b", "", 5, 6, 7, "E", True, 8, "d", False, True, False, True]
    assert encoded(report).fields == tuple(fields)
    assert report_in(decode_body(39, msgpack.encode(fields)).fields) == report
    fields[5] = False
    assert report_in(fields) == report._replace(is_provisional=True)


def test_a_recorded_entry(tmp_path):
    proposal, enqueued = b"fpe\x01\x93\xa0\xc0\xc4\x01p", Enqueued(7, 0, 2, 5, "id", "bank", "pay")
    script = msgpack.encode([[["INSERT INTO t VALUES (?, ?)", [1, b"a"], False], [0, [1, None], True]], 0, b""])
    commands = [[7, 0, 2, 5, "id", "bank", "pay", "", b"", 0, 0, {}, "", False]]
    data = b"fpe\x01" + msgpack.encode([proposal, 2, 3, 4, 5, 0, b"r", "", script, commands])
    recorded = Recorded(proposal, 2, 3, 4, 5, 0, b"r", "", script, [enqueued])
    assert (encode_recorded(recorded), decode_recorded(data), proposal_in(data)) == (data, recorded, proposal)
    with opened(tmp_path / "db", compare=False) as machine:
        machine._replay(CONTEXT, script)
        assert batch(machine, "SELECT * FROM t") == [[(1, b"a")]]


def test_marks():
    assert (as_told(0xA_6C09FF9D), is_known(as_told(2**64 - 1))) == (0x15, False)
    assert unpack(5, b"\x81\x02\x01") == {7: 1}
    assert (NOT_EXECUTED, mark_of(False, 7, b"r", ()), mark_of_scan(2**40 + 5)) == (1 << 32, 2 << 32, 5 << 32)
    assert mark_of(True, 7, b"r", ()) == 0xA_6C09FF9C
    assert mark_of(True, 7, b"", [Enqueued(6, 0, 1, 0, "a")]) == 0x862575D00000003


@pytest.mark.slow
@simulated
async def test_a_node_that_has_disputed_a_verdict_under_0_7_0_takes_a_copy_and_says_so():
    async with Stores(corrected, corrected, corrected) as fleet:
        index = (await fleet.nodes["n1"].propose("tea")).index
        directory = fleet.nodes["n3"]._started.server.directory
        await fleet.stop("n3")
        body = {"differs_at": index, "difference": "rows", "disputes": True, "copies": 3, "builds": {"n1": "b"}}
        write_state(directory.disk, directory.path / MACHINE_STANDING, MACHINE_STANDING, body)
        await fleet.start("n3")
        await fleet.copied("n3")
        await pass_time(3)
        assert (await fleet.findings())["overruled"].endswith("may have been right: rows")
