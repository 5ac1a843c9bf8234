import asyncio
import sqlite3
from contextlib import closing

import pytest

from fencepost.cli.demo import paused_holder
from fencepost.cli.demo.narrator import Narrator
from fencepost.cli.demo.run import run
from fencepost.cli.output import Renderer

from .playing import play, processes_left

pytestmark = pytest.mark.endure


@pytest.mark.requirement(78)
async def test_a_paused_holders_late_write_is_refused_and_without_the_guard_every_check_fails(tmp_path, monkeypatch):
    # Disabling the guard affects only the demo in this process. Both demos mostly wait, so they run concurrently.
    no_guard = "from fencepost.cli.demo import worker; worker.guard = lambda *_: None; "
    monkeypatch.setattr(paused_holder, "WORKER", no_guard + paused_holder.WORKER)
    lines = []
    played, unguarded_code = await asyncio.gather(
        play(tmp_path / "guarded", "paused-holder", ""),
        run(Renderer(), Narrator(lines.append), "paused-holder", 3, 7, tmp_path / "unguarded"),
    )
    assert played.code == 0, played.text
    assert "the guard refuses it: STALE_LEADER" in played.flat
    with closing(sqlite3.connect(played.folder / "invoices.db")) as database:
        query = "SELECT count(DISTINCT worker), count(*) - count(DISTINCT number) FROM invoices"
        assert database.execute(query).fetchone() == (2, 0)
    assert not processes_left(played)
    assert unguarded_code == 8
    assert "verdict: FAILED, 3 of 3 checks do not hold" in lines
