"""The proposals, results and rows of a log, on which all releases must agree."""

from fencepost import ApplyContext, Log
from fencepost.embedded.log.tables import SCHEMA
from fencepost.machines.machine_codecs import codecs_of
from fencepost.machines.sqlite.statements import fingerprint

from ...machines.disk.support import simulated
from .support import logs


def test_proposals_have_these_bytes_results_and_rows(tmp_path):
    (log := Log(tmp_path / "log.db")._machine).open()
    proposals, results = codecs_of(log)
    for index, (proposal, result) in enumerate(
        [
            (
                b"\x92\xa6append\x92\x93\xa1a\x92\xc4\x01x\xc4\x01y\xc0\x93\xa1b\x91\xc4\x01z\x00",
                b"\x92\x92\x00\x02\x92\x02\x02",
            ),
            (b"\x95\xa6cursor\xa1c\x01\x07\xc2", b"\x82\xa6offset\x01\xa4last\x02"),
            (b"\x92\xa8truncate\x02", b"\x82\xa6offset\x02\xa4last\x02"),
        ],
        1,
    ):
        assert proposals.encode(proposals.decode(proposal)) == proposal
        assert results.encode(log.apply(ApplyContext(index, 1, 7), proposals.decode(proposal))) == result
    log.commit(3, b"", 0)
    with log.view() as db:
        rows = [db.execute(f"SELECT * FROM {table}").fetchall() for table in ("head", "chunks", "ids", "cursors")]
    log.close()
    assert rows == [
        [(2, 2, 1, 7)],
        [(2, 7, b"\x91\xc4\x01y")],
        [(1, "a", 2, bytes.fromhex("472b358bc741755c"))],
        [("c", 1)],
    ]
    assert fingerprint(SCHEMA).hex() == "ff2a7657e376cfa3b43a952146994856"


@simulated
async def test_an_entry_holds_its_record_once():
    async with logs(1) as cluster:
        await cluster.machines["n1"].append(b"a record")
        log = cluster.nodes["n1"]._started.server.raft.log
        assert sum(entry.data.count(b"a record") for entry in log.slice(1, log.last_index)) == 1
