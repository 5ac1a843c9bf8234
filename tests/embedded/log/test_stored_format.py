"""The proposals, results and rows of a log, on which all releases must agree."""

from msgspec.msgpack import decode, encode

from fencepost import ApplyContext, Log
from fencepost.embedded.log.tables import SCHEMA, VERSION_2, unpacked
from fencepost.machines.machine_codecs import codecs_of
from fencepost.machines.sqlite.statements import fingerprint

from ...machines.disk.support import simulated
from .support import logs


def test_the_proposals_of_version_1_have_these_results_and_rows(tmp_path):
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


def test_the_proposals_of_version_2_have_these_bytes_results_and_rows(tmp_path):
    (log := Log(tmp_path / "log.db")._machine).open()
    log.migrate(ApplyContext(1, 1, 7, 2))
    proposals, results = codecs_of(log)
    appends = [
        ["a", [b"x"] * 32, {"s": 0}, "s"],
        ["b", [b"y", b"z"], {}, ["t", "s"]],
        ["c", [b"!"], {"t": 0}, "t"],
        ["d", [b"w"], None, None],
    ]
    for proposal, result in [
        (["write", appends, 3, 99], [[0, 32, ""], [0, 34, ""], [2, 1, "t"], [0, 35, ""]]),
        (["save", "c", 1, 7, False, 3, False, "s"], {"offset": 1, "last": 35}),
        (["save", "c", 2, 7, False, 4, False, ""], {"offset": None, "last": 35, "is_restored": True}),
        (["save", "c", None, 0, False, 4, True, ""], {"offset": 1, "last": 35}),
        (["convert"], {"offset": 1, "last": 35}),
        (["begin", "d", False, 3, ["d"]], {"offset": 0, "last": 35}),
        (["advance", "d", 0, 9], {"offset": 9, "last": 35}),
        (["rewind", "d", 77, 5, 3], {"offset": 4, "last": 35}),
        (["advance", "d", 0, 12], {"offset": 4, "last": 35}),
        (["advance", "d", 77, 6], {"offset": 6, "last": 35}),
        (["rewind", "d", 77, 5, 3], {"offset": 6, "last": 35}),
        (["confirm", "d", 4], {"offset": 6, "last": 35}),
        (["begin", "d", True, 5, ["d"]], {"offset": 6, "last": 35}),
        (["begin", "e", True, 4, ["d", "e"]], {"offset": 35, "last": 35}),
        (["forget", "e"], {"offset": 35, "last": 35}),
        (["confirm", "e", 5], {"offset": None, "last": 35}),
    ]:
        assert proposals.encode(change := proposals.decode(encode(proposal))) == encode(proposal)
        assert decode(results.encode(log.apply(ApplyContext(2, 1, 7, 2), change))) == result
    log.commit(2, b"", 0)
    with log.view() as db:
        tables = "eras", "cursors", "milestones", "progress", "deliveries"
        *rows, deliveries = [db.execute(f"SELECT * FROM {name}").fetchall() for name in tables]
        [(number, last, ids)], [(linked, links)] = (
            db.execute("SELECT * FROM appends"),
            db.execute("SELECT * FROM links"),
        )
    log.close()
    assert rows == [[(1, 3, 99)], [("c", 1, 4, "s", 1)], [("s", 32, 32)], [(0, 0, 0, 0, 0)]]
    assert deliveries == [("d", 6, 4, 3, 0, encode([[0, 0], [5, 77]])), ("e", 35, 4, 4, 1, encode([[0, 0]]))]
    assert (number, last, unpacked(ids)) == (
        3,
        35,
        {"a": [32, 10497580274291162243], "b": [34, 3735632439914047478], "d": [35, 4627138356867714463]},
    )
    names, versions, previous = ["s"] * 32 + ["t", "s", ""], [*range(1, 33), 1, 33, 0], [*range(32), 0, 32, 0]
    assert (linked, unpacked(links), links[:4].hex()) == (35, [names, versions, previous], "795ea336")
    assert fingerprint(VERSION_2).hex() == "79277e0778344247e2ff5328b80367de"


@simulated
async def test_an_entry_holds_its_record_once():
    async with logs(1) as cluster:
        await cluster.machines["n1"].append(b"a record")
        log = cluster.nodes["n1"]._started.server.raft.log
        assert sum(entry.data.count(b"a record") for entry in log.slice(1, log.last_index)) == 1
