"""What a node's status says about the log's cursors."""

import pytest

from fencepost.api.records import SaveCursor
from fencepost.api.status import CursorStatus
from fencepost.embedded.log import reporting

from ...machines.disk.support import simulated
from .support import used_from
from .targets import findings_in, status_of

pytestmark = pytest.mark.slow


@simulated
async def test_a_cursor_of_one_stream_lags_by_that_streams_records_and_loses_only_those():
    async with used_from("client") as (cluster, log):
        await log.append(*[b"x"] * 6, stream=list("ababab"))
        await log.save_cursor("all", 1)
        for name, offset, stream in (("behind", 1, "a"), ("current", 6, "b")):
            await log._sender.ask(SaveCursor(name, offset, stream=stream), 5)
        await log.append(b"x", b"x", stream="a")
        await log.truncate(before=8)
        wanted = {"all": CursorStatus(1, 7, 6), "behind": CursorStatus(1, 4, 3, False, "a")}
        for _ in range(2):  # The second time, the nodes have read the cursors from their files.
            await log.info()
            assert (await status_of(cluster)).log.cursors == wanted | {"current": CursorStatus(6, 0, 0, False, "b")}
            lost = {
                name: each.message
                for (_, name, cause), each in (await findings_in(cluster)).items()
                if cause == "lost-records"
            }
            assert lost == {"all": "6 unread records were truncated", "behind": "3 unread records were truncated"}
            await cluster.restart()


@simulated
async def test_of_too_many_cursors_the_status_has_those_that_lag_most(monkeypatch):
    monkeypatch.setattr(reporting, "CURSORS_SHOWN", 2)
    async with used_from("client", 1) as (cluster, log):
        await log.append(*[b"x"] * 4)
        for name, offset in {"a": 4, "b": 1, "c": 3, "d": 2}.items():
            await log.save_cursor(name, offset)
        await log.delete_cursor("b")
        shown = (await status_of(cluster)).log
        assert (list(shown.cursors), shown.cursor_count) == (["c", "d"], 3)
        monkeypatch.setattr(reporting, "CURSORS_REPORTED", 1)
        await log.truncate(before=5)
        [finding] = (await findings_in(cluster)).values()
        assert (finding.name, finding.message) == ("c", "1 unread record was truncated; 1 more such")
