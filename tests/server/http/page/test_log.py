"""The page's views of a log and of a state machine, in headless Chromium."""

import asyncio
import re
import shlex
from contextlib import asynccontextmanager
from urllib.parse import urlencode

import pytest
from playwright.async_api import expect

from fencepost import Command, TlsSettings, Wait
from fencepost.testing import Cluster

from ....cli.log_shell import Shell
from ....embedded.log.support import logs, restore
from ....embedded.log.targets import Target
from ....machines.sqlite.support import add, make
from ....transport.certificates import Pki
from .site import MARKUP, shows, sign_in

pytestmark = [pytest.mark.endure, pytest.mark.asyncio(loop_scope="module")]

CALM = {"http": True, "heartbeat_s": 0.2, "election_timeout_s": 2}
"""The browser shares the processors with the nodes, which must not lose their leader over that."""


async def go(page, cluster, view, node="n1", **query):
    await page.goto(f"http://{cluster.settings_of(node).http}/#{view}?{urlencode(query)}")


@asynccontextmanager
async def log_of(nodes=1, **options):
    async with logs(nodes, **CALM, **options) as cluster:
        yield cluster, cluster.machines[await cluster.leader()]


def column(page, name):
    return page.locator(f"td[data-label='{name}']")


async def lists(page, newest, oldest):
    await expect(column(page, "Offset")).to_have_text([str(each) for each in range(newest, oldest - 1, -1)])


async def press(page, name):
    await page.get_by_role("link", name=name, exact=True).press("Enter")


async def fits_a_phone(page):
    await page.set_viewport_size({"width": 360, "height": 700})
    assert await page.evaluate("document.documentElement.scrollWidth") <= 360


async def test_the_overview_shows_a_cursors_lag_and_then_its_lost_records_with_a_remedy_that_works(page):
    name = f"{MARKUP}  it's"
    async with log_of(3) as (cluster, log):
        await log.append(*[b"x" * 1024] * 120)
        await log.save_cursor(name, 4)
        await go(page, cluster, "cluster", await cluster.follower())
        await expect(page.locator("#log dd")).to_have_text(["1", "120", "120", "120.0 KiB", "0", "1"])
        await expect(page.locator("td[data-label=Cursor] ~ td")).to_have_text(["4", "116", "0"])
        await expect(page.locator("h1")).to_have_text("Healthy")
        await expect(page.locator(".node dt", has_text="lag")).to_have_text(["Raft lag"] * 3)
        assert "No resources" not in await page.content()

        await log.truncate(before=47)
        await expect(page.locator("h1")).to_have_text("Needs attention")
        await expect(column(page, "Lost")).to_have_text("42")
        await shows(page, f"Cursor {name}: 42 unread records were truncated.", ".verdict")
        assert await page.locator("main img").count() == 0
        await fits_a_phone(page)
        remedy = re.search(r"fencepost (cursor set .* 46);", await page.locator(".verdict li").inner_text())[1]
        assert shlex.split(remedy)[2] == name
        await Shell(cluster)(remedy)
        await expect(page.locator("h1")).to_have_text("Healthy")
        await press(page, "74")
        await lists(page, 96, 47)


async def test_the_overview_has_the_worst_cursors_and_leads_to_the_others(page):
    async with log_of() as (cluster, log):
        await log.append(*[b"x"] * 1001)
        await asyncio.gather(*(log.save_cursor(str(1001 - offset), offset) for offset in range(1001)))
        await go(page, cluster, "cluster")
        await expect(column(page, "Cursor")).to_have_text([str(each) for each in range(1001, 991, -1)])
        await press(page, "991 more")
        await shows(page, "Only the 1,000 worst are here")
        await page.get_by_label("Name contains").fill("77")
        await expect(column(page, "Cursor")).to_have_count(19)
        await fits_a_phone(page)


async def test_a_delivery_shows_why_it_waits_and_leads_to_its_commands(page):
    target = Target(kind=bytes, delivery={"name": "mirror"})
    async with log_of(outbox=target.outbox) as (cluster, log), cluster.client() as client:
        await client.submit(Command("by-hand", "target", "target", "", b"{}"), wait=Wait.COMMITTED)
        await client.pause("target")
        await log.append(b"{}")
        await log.append(b"\xff" * 900_000)
        await go(page, cluster, "cluster")
        await shows(page, "resource paused", "td[data-label=Delivery]")
        await expect(column(page, "Lag")).to_have_text("2")
        await client.resume("target")
        await shows(page, "undeliverable", "td[data-label=Delivery]")
        await shows(page, re.compile("Delivery mirror: record 2 cannot .*fencepost delivery skip mirror 2"), ".verdict")
        await fits_a_phone(page)
        await press(page, "mirror")
        [first] = await log.read(limit=1)
        await expect(page.locator(".list a")).to_have_text([f"delivery:mirror:{first.key}"])


async def test_records_are_paged_by_keyboard_newest_first_and_new_ones_appear_until_that_is_stopped(page):
    async with log_of() as (cluster, log):
        await go(page, cluster, "cluster")
        await press(page, "Records")
        await shows(page, "The log has no records yet")
        await log.append(*[b"{}"] * 120, stream=["odd", "even"] * 60)
        await lists(page, 120, 71)
        await press(page, "Stop following")
        await log.append(b"{}")
        await shows(page, "121 records, offsets 1 to 121")
        await lists(page, 120, 71)
        for link, newest, oldest in (("Older", 70, 21), ("Older", 20, 1), ("Newer", 70, 21), ("Newest", 121, 72)):
            await press(page, link)
            await lists(page, newest, oldest)
            await expect(page.get_by_role("link", name="Older")).to_have_count(int(oldest > 1))
        await log.truncate(before=11)
        await page.get_by_label("Stream").fill("even")
        await shows(page, "55 records, versions 6 to 60")
        await expect(page.get_by_label("Stream")).to_be_focused()
        await press(page, "Older")
        await expect(column(page, "Offset")).to_have_text(["20", "18", "16", "14", "12"])
        await page.get_by_label("Stream").fill("eve")
        await shows(page, "No stream has exactly this name")
        for query in ({"end": 3}, {"start": 3}, {"start": 999}):
            await go(page, cluster, "records", **query)
            await shows(page, re.compile("No records in this range|truncated"), ".list")
        for wrong in ("0", "-1", "1.5", "1e3", "9" * 19):
            await page.get_by_label("Up to offset").fill("12")
            await lists(page, 12, 11)
            await page.get_by_label("Up to offset").fill(wrong)
            await shows(page, "An offset is a whole number from 1 on", ".list")
            await expect(page.locator("#connection")).to_be_empty()
        await go(page, cluster, "records", stream="odd", start="first")
        await shows(page, "A version is a whole number", ".list")


async def test_records_and_their_streams_stay_text_with_exact_numbers(page):
    stream = MARKUP + "x" * 150
    exact = r'{"b":[12345678901234567890123,0.1000000000000000000001,{}],"1":"\\\"},<img>","__proto__":[[],null]}'
    async with log_of() as (cluster, log):
        await log.append(
            b"\xff<img>" * 100, b"null", exact.encode(), f'"{MARKUP}"'.replace(" ", "/").encode(), stream=stream
        )
        await log.append(b"0")
        await go(page, cluster, "records")
        await lists(page, 5, 1)
        await column(page, "Stream").get_by_role("link").first.press("Enter")
        await lists(page, 4, 1)
        await expect(page.get_by_label("Stream")).to_have_value(stream)
        shown = ["".join(text.split()) for text in await page.locator("pre").all_inner_texts()]
        assert shown == [f'"{MARKUP}"'.replace(" ", "/"), exact, "null", "/zxpbWc+" * 100]
        await expect(column(page, "Data").locator(".badge")).to_have_text(["base64"])
        assert await page.locator("main img").count() == 0
        await fits_a_phone(page)


async def test_a_huge_record_is_cut_short_and_says_so(page):
    async with log_of() as (cluster, log):
        await log.append(b"[" * 50 + b"1," * 400_000 + b"1" + b"]" * 50)
        await go(page, cluster, "records")
        await shows(page, "This is cut short")
        assert len(await page.locator("pre").text_content()) == 20_000


async def test_only_a_role_that_may_read_sees_records(page, tmp_path):
    tls = TlsSettings(**Pki(tmp_path).issue("n1")._asdict())
    async with log_of(tls=tls) as (cluster, log):
        await log.append(b'"confidential"')
        flags = f"--ca {tls.ca} --cert {tls.cert} --key {tls.key}"
        shop, viewer = [
            (await Shell(cluster)(f"token create {role}er --role {role} {flags}")).stdout.strip()
            for role in ("submit", "read")
        ]
        await page.goto(f"https://{cluster.settings_of('n1').http}/#records")
        await sign_in(page, shop)
        await shows(page, "needs the right 'read'")
        assert "confidential" not in await page.content()
        await sign_in(page, viewer)
        await shows(page, "confidential", "pre")


async def test_a_sqlite_machine_shows_its_version_size_and_last_comparison_and_no_records(page):
    async with Cluster(3, machine=make, **CALM) as cluster:
        await cluster.nodes[await cluster.leader()].propose(add(1, 500_000))
        await go(page, cluster, "cluster", node := await cluster.follower())
        await expect(page.locator("#machine dt")).to_have_text(["Version", f"Size on {node}", "Last comparison"])
        facts = ["1", re.compile(r"[5-9]\d\d\.\d\sKiB|\d\.\d\sMiB"), re.compile(r"\d\d:\d\d:\d\d a majority agrees")]
        await expect(page.locator("#machine dd")).to_have_text(facts)
        await expect(page.locator("nav a:visible")).to_have_text(["Overview", "Commands", "Scopes", "Losses"])
        await fits_a_phone(page)
        await go(page, cluster, "records", node)
        await shows(page, "This cluster has no log")


async def test_a_held_cluster_names_a_confirmed_delivery_among_what_its_release_would_start(page, tmp_path):
    target = Target(kind=bytes)
    async with log_of(outbox=target.outbox) as (cluster, _):
        await Shell(cluster)("record append a")
        await cluster.nodes["n1"].backup(tmp_path / "backup")
        await restore(cluster, tmp_path / "backup")
        await go(page, cluster, "cluster")
        await shows(page, "would start at once", "#release")
        assert "Delivery" not in await page.locator("#release").inner_text()
        await Shell(cluster)("delivery confirm target")
        await shows(page, "Delivery target is confirmed, and would go on", "#release")
