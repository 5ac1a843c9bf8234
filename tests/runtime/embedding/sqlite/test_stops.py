"""A command that stops every node is named, also if its error looks like that of a disk."""

import re
import sqlite3
from contextlib import suppress
from datetime import UTC, datetime

import pytest

from fencepost import ApplyContext, FencepostError, SqliteMachine
from fencepost.testing import Cluster

from ....waiting import eventually_async

pytestmark = pytest.mark.slow

UNBUILT_INDEX = """CREATE VIRTUAL TABLE search USING fts5(body, content='notes');
CREATE TRIGGER forget AFTER DELETE ON notes BEGIN
    INSERT INTO search(search, rowid, body) VALUES ('delete', old.rowid, old.body);
END"""


def apply(db: sqlite3.Connection, context: ApplyContext, command: str | int) -> None:
    db.execute(command) if isinstance(command, str) else datetime.fromtimestamp(command, UTC)


@pytest.mark.parametrize("command", ["DELETE FROM notes", 10**18], ids=["full-text index", "OSError"])
async def test_the_entry_is_named_and_can_be_skipped(command):
    schema = f"CREATE TABLE notes (body); INSERT INTO notes VALUES ('hello world'); {UNBUILT_INDEX}"
    migrations = []
    async with Cluster(
        1, machine=lambda path: SqliteMachine(path, schema=schema, apply=apply, migrations=migrations)
    ) as cluster:
        with suppress(FencepostError):
            await cluster.nodes["n1"].propose(command)
        with pytest.raises(FencepostError) as stopped:
            await cluster.nodes["n1"].stopped()
        told = f"{stopped.value}; {stopped.value.next_step}"
        assert "skip_entries" in told
        assert "check that disk" not in told
        cluster._options["skip_entries"] = [int(re.search(r"(?:entry |skip_entries=\[)(\d+)", told)[1])]
        migrations.append("INSERT INTO search(search) VALUES ('rebuild')")
        await cluster.restart()
        await eventually_async(lambda: cluster.nodes["n1"].status.machine_version == 2)
        await cluster.nodes["n1"].propose("DELETE FROM notes")
        assert await cluster.nodes["n1"].read(lambda db: db.execute("SELECT * FROM notes").fetchall()) == []
