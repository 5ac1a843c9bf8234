"""The page of a restored cluster, from its hold to its release."""

import asyncio
import shutil
import sqlite3
from contextlib import closing

import pytest
from playwright.async_api import expect

from ....cli.running import run
from .site import MARKUP, running_site, shows, sign_in

pytestmark = [pytest.mark.endure, pytest.mark.asyncio(loop_scope="module")]
ROWS = ["row-1", "row-2", "row-3", MARKUP]


async def restore(site):
    """Leave one command in the backup, and four rows in the source."""
    cluster = site.cluster
    await site.client.pause("payments")
    await site.charge("in-backup")
    await site.client.backup(backup := cluster.folder / "backup")
    await cluster.stop()
    with closing(sqlite3.connect(cluster.folder / "shop.db")) as shop, shop:
        insert = (
            "INSERT INTO fencepost_outbox(operation_id, resource, effect, payload) VALUES (?, 'mail', 'send', '{}')"
        )
        shop.executemany(insert, [[each] for each in ROWS])
    for node in cluster.nodes:
        shutil.rmtree(data := cluster.data_path(node))
        assert (
            await asyncio.to_thread(run, "snapshot", "restore", str(backup), str(data), "--node", node)
        ).exit_code == 0
    cluster.start()
    leader = (await cluster.leader())["node_id"]
    await site.client.resume("payments")
    return next(each for each in cluster.nodes if each != leader)


async def test_a_reader_sees_the_hold_and_its_dry_run_and_does_not_keep_the_operator_from_releasing(page, tmp_path):
    async with running_site(tmp_path) as site:
        reader = await site.token("rita", "read")
        follower = await restore(site)
        await page.goto(site.urls[follower])
        await sign_in(page, reader)
        await expect(page.locator(".verdict h1")).to_have_text("Held")
        await shows(page, "5 commands would start at once", "#release")
        listed = [each.id for each in (await site.client.release_cluster(dry_run=True)).commands]
        assert listed == ["in-backup", *ROWS]
        await expect(page.locator("#release td.wide")).to_have_text(listed)
        await shows(page, "has not gone further than the backup; no other cluster is at work on it", "#release")
        await shows(page, "No database is compared with the log until the release", "#unchecked")
        text = (await page.locator("body").inner_text()).lower()
        assert not [word for word in ("pending", "backlog", "in doubt", "fencing", "failing", "term 1") if word in text]
        await page.set_viewport_size({"width": 360, "height": 700})
        assert await page.evaluate("document.documentElement.scrollWidth") <= 360

        await page.get_by_role("link", name="Losses").click()
        await shows(page, "Not checked yet", ".list")
        await page.get_by_role("link", name="See what would start").click()
        await site.client.cancel("row-2")
        await shows(page, "4 commands would start at once", "#release")

        (tmp_path / "shop.db").rename(tmp_path / "away.db")
        await shows(page, "The release would be refused", "#release")
        await shows(page, "its rows may be missing", "#unchecked")
        (tmp_path / "away.db").rename(tmp_path / "shop.db")

        await site.client.release_cluster()
        await expect(page.locator("#release")).to_have_count(0)
        await expect(page.locator(".verdict h1")).to_have_text("Healthy")
        await page.goto(f"{site.urls[follower]}/#command?id=row-1")
        await shows(page, "succeeded", "main")
