"""The rows of a lane travel together, and real nodes still get them in the order of the file."""

import asyncio
import json
import signal
import sqlite3
from contextlib import closing

import pytest

from fencepost.jepsen.rigs.nodes import LocalCluster
from fencepost.outbox.requests import AnswerStatus, Wait

from ..waiting import eventually_async
from .bulk_helpers import bulk, counts, write
from .nodes import LEDGER, Cluster
from .running import start

pytestmark = pytest.mark.slow

BY_LANE = ("--lane-field", "lane")


def rows_of(lanes, count, **more):
    return [{"id": f"{lane}{number}", "lane": lane, **more} for number in range(count) for lane in lanes]


def ids_of(rows):
    return [row["id"] for row in sorted(rows, key=lambda row: row["lane"])]


def executed(cluster):
    with closing(sqlite3.connect(cluster.folder / "ledger.db")) as ledger:
        return [each for (each,) in ledger.execute("SELECT operation FROM entries ORDER BY lane, rowid")]


def test_the_rows_of_a_lane_share_frames_and_are_sent_once(cluster, tmp_path):
    rows = rows_of("a", 300)
    code, _ = bulk(cluster, write(tmp_path / "rows", rows), *BY_LANE, "--resume-file", f"{tmp_path}/journal")
    assert (code, cluster.ids(), len(cluster.tap.submissions)) == (0, ids_of(rows), 300)
    assert max(cluster.tap.frame_sizes) > 1


@pytest.mark.parametrize(("count", "size"), [(30, 0), (8, 600_000)], ids=["small", "split by size"])
def test_order_survives_a_full_backlog(tmp_path, count, size):
    rows = rows_of("ab", count, memo="x" * size)
    with Cluster(tmp_path, definitions=LEDGER + "max_pending = 3\n") as cluster:
        code, _ = bulk(cluster, write(tmp_path / "rows", rows), *BY_LANE)
        assert (code, executed(cluster)) == (0, ids_of(rows))
        assert len(cluster.tap.submissions) > len(rows)


def test_nothing_overtakes_a_row_that_times_out(cluster, tmp_path):
    rows = rows_of("t", 600)
    cluster.tap.turned_away["t0"] = [(AnswerStatus.RETRY, "BUSY")] * 1000
    code, _ = bulk(cluster, write(tmp_path / "rows", rows), *BY_LANE, "--timeout", "300ms")
    assert (code in (4, 5), cluster.ids()) == (True, [])
    cluster.tap.turned_away.clear()
    assert (bulk(cluster, f"@{tmp_path}/rows", *BY_LANE)[0], cluster.ids()) == (0, ids_of(rows))


def test_rows_that_are_sent_with_an_unanswered_one_are_unknown_too(cluster, tmp_path):
    rows = rows_of("u", 300)
    cluster.tap.unanswered.update(ids_of(rows))
    code, body = bulk(cluster, write(tmp_path / "rows", rows), *BY_LANE, "--timeout", "500ms", "--window", "300")
    assert (code, cluster.tap.frame_sizes) == (5, [body["unknown"]])
    cluster.tap.unanswered.clear()
    assert (bulk(cluster, f"@{tmp_path}/rows", *BY_LANE)[0], cluster.ids()) == (0, ids_of(rows))


def test_a_row_that_stops_the_run_ends_its_lane(cluster, tmp_path):
    cluster.tap.turned_away = {
        "p0": [(AnswerStatus.REFUSED, "PERMISSION_DENIED")],
        "p1": [(AnswerStatus.RETRY, "NOT_LEADER")],
    }
    _, body = bulk(cluster, write(tmp_path / "rows", rows_of("p", 5)), *BY_LANE)
    assert (set(counts(body)), body["stopped"], cluster.ids()) == (
        {"not_submitted"},
        "at line 1: PERMISSION_DENIED",
        [],
    )


@pytest.mark.parametrize(("lane", "flags", "taken"), [("r", (), 6), ("s", ("--stop-on-error",), 3)])
def test_only_stop_on_error_ends_a_lane_at_a_reused_id(cluster, tmp_path, lane, flags, taken):
    rows = rows_of(lane, 6)
    code, _ = bulk(cluster, write(tmp_path / "rows", [*rows[:3], rows[0] | {"v": 2}, *rows[3:]]), *BY_LANE, *flags)
    assert (code, cluster.ids()) == (6, ids_of(rows[:taken]))


def test_nothing_overtakes_a_row_that_is_looked_up_for_the_resume_file(cluster, fresh, tmp_path):
    rows, journal = rows_of("j", 4), tmp_path / "journal"
    bulk(fresh, write(tmp_path / "rows", rows[:2]), *BY_LANE, "--resume-file", str(journal))
    code, _ = bulk(cluster, write(tmp_path / "rows", rows), *BY_LANE, "--resume-file", str(journal))
    assert (code, cluster.ids()) == (0, ids_of(rows))


def test_a_row_with_a_lane_waits_for_more_than_acceptance(cluster, tmp_path):
    bulk(cluster, write(tmp_path / "rows", rows_of("w", 1)), *BY_LANE, "--wait", "accepted")
    assert cluster.tap.submissions == [("w0", Wait.COMMITTED)]


@pytest.mark.parametrize("victim", ["leader", "client"])
async def test_order_survives_the_end_of_a_process(tmp_path, victim):
    rows = rows_of("ab", 400)
    lines = [json.dumps(row).encode() + b"\n" for row in rows]
    async with LocalCluster(tmp_path / "cluster", definitions=LEDGER + "max_pending = 50\n") as cluster:
        cluster.start()
        leader = await cluster.ready()
        words = ("submit", "ledger", "credit", "--bulk", "-", *BY_LANE, "--resume-file", f"{tmp_path}/journal")
        words += ("--endpoints", ",".join(cluster.endpoints.values()))
        process = start(*words)
        process.stdin.write(b"".join(lines[:-1]))  # The run cannot finish before it gets the last line.
        process.stdin.flush()
        await eventually_async(lambda: len(executed(cluster)) > 100, within_s=30, what="the run is under way")
        if victim == "leader":
            cluster.kill(leader["node_id"])
            lines = lines[-1:]
        else:
            process.send_signal(signal.SIGINT)
            await asyncio.to_thread(process.communicate, timeout=60)
            process = start(*words)
        output = await asyncio.to_thread(process.communicate, b"".join(lines), timeout=60)
        assert (process.returncode, executed(cluster)) == (0, ids_of(rows)), output
