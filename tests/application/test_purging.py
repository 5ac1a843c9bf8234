"""A running node removes forgotten commands from its files."""

from contextlib import suppress
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest

from tests.waiting import eventually_async

from ..embedded.support import Mail, Post, counting, mailing


def is_on_disk(folder: Path, text: bytes) -> bool:
    with suppress(FileNotFoundError):  # The node deleted a file in the meantime.
        return any(text in path.read_bytes() for part in ("log", "snapshots") for path in (folder / part).iterdir())
    return True


@pytest.mark.endure
async def test_a_forgotten_command_is_removed_from_the_files_of_an_idle_node(tmp_path: Path) -> None:
    outbox, send = mailing(Post())
    async with counting(tmp_path, outbox=lambda: outbox, retention_s=0.5) as cluster:
        folder = Path(cluster.settings_of(await cluster.leader()).data_dir)
        await outbox.submit(send, Mail("still needed", 5), id="later", not_before=datetime.now(UTC) + timedelta(days=1))
        await (await outbox.submit(send, Mail("a private address", 5), id="now")).result()
        await eventually_async(
            lambda: is_on_disk(folder, b"still needed") and not is_on_disk(folder, b"a private address"),
            within_s=60,
            what="the purge",
        )
