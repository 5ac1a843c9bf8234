"""Cancelling a file on the page, while a real run is submitting it."""

import asyncio

import pytest

from ....cli.bulk_helpers import write
from ....cli.running import start
from ....waiting import eventually_async
from .site import confirm, running_site, shows, visit

pytestmark = [pytest.mark.endure, pytest.mark.asyncio(loop_scope="module")]


async def test_a_selection_on_the_page_stops_the_run_and_no_further_row_is_paid(page, tmp_path):
    async with running_site(tmp_path) as site:

        async def ids(state):
            return [row.id async for row in site.client.commands(prefix="feb-", state=state)]

        async def wait_for_window():
            async def is_full():
                return len(await ids("committed")) == 20

            await eventually_async(is_full, within_s=60, what="the run has filled its window")

        await site.client.pause("payments")
        source = write(tmp_path / "rows", [{"id": f"feb-{number}", "cents": 1} for number in range(200)])
        words = ("submit", "payments", "charge", "--bulk", source, "--window", "20", "--timeout", "5m")
        process = start(*words, "--context", str(tmp_path / "fencepost.toml"))
        await wait_for_window()
        await visit(page, site, "commands", prefix="feb-")
        await page.get_by_role("button", name="Select all matches").click()
        await shows(page, "selected", ".selection")
        await site.client.cancel("feb-0")  # The run goes on, and sends a row that the selection lacks.
        await wait_for_window()
        await confirm(page, "Cancel 20 commands")
        said, _ = await asyncio.to_thread(process.communicate, timeout=60)
        assert (process.returncode, b"someone has cancelled a selection of its rows" in said) == (8, True)
        assert (await ids("committed"), "feb-20" in await ids("cancelled")) == ([], True)
        await site.client.resume("payments")
        await site.charge("march-1")
        await site.reaches("march-1", "succeeded")
        assert set(site.provider.calls) == {"march-1"}
