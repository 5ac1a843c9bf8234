"""What an operator sees and does on the page while a provider is in trouble."""

import asyncio
import re
import time
from datetime import datetime
from zoneinfo import ZoneInfo

import pytest
import pytest_asyncio
from playwright.async_api import expect

from fencepost import WrongState

from .site import MARKUP, confirm, running_site, shows, sign_in, visit

pytestmark = [pytest.mark.endure, pytest.mark.asyncio(loop_scope="module")]


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def site(tmp_path_factory):
    """A cluster whose retry backoff is so long that a command is retried only when an operator asks."""
    async with running_site(tmp_path_factory.mktemp("incident"), backoff="20h") as running:
        yield running


async def command(site, name):
    return await site.client.call("command.get", {"id": name}, leader=True)


async def test_outdated_status_is_marked_stale(page, site):
    async def aged(route):
        cluster = await (await route.fetch()).json()
        for node in cluster["nodes"]:
            if health := node["resources"]["payments"]["health"]:
                health["stale"] = True
        await route.fulfill(json=cluster)

    await visit(page, site, "cluster")
    await expect(page.locator("#resource-payments.good .badge")).to_have_text(["ok"])
    await page.route("**/v1/cluster?*", aged)
    await expect(page.locator("#resource-payments .badge")).to_have_text(["ok", "stale"])
    await expect(page.locator("#resource-payments.good")).to_have_count(0)
    await page.unroute_all(behavior="ignoreErrors")


async def test_pausing_warns_about_deadlines_and_the_page_stops_showing_healthy(page, site):
    later_ns = time.time_ns() + 3600 * 10**9
    await site.charge("scheduled", not_before_ns=later_ns, deadline_ns=later_ns + 10**9)
    await visit(page, site, "cluster")
    await shows(page, "Healthy", "h1")
    await page.locator("#resource-payments").get_by_role("button", name="Pause").click()
    await page.get_by_label("Note").fill(MARKUP)
    await page.keyboard.press("Enter")
    await shows(page, "the deadline of 'scheduled' ends in", "dialog")
    await page.get_by_role("button", name="Close").click()
    await shows(page, "Needs attention", "h1")
    await shows(page, f"dana: {MARKUP}", "#resource-payments")
    await site.charge("held")
    await page.locator("#resource-payments dd a").nth(1).click()
    await shows(page, "resource 'payments' is paused")
    assert "held" not in site.provider.calls
    await visit(page, site, "cluster")
    await confirm(page, "Resume")
    await site.reaches("held", "succeeded")
    await shows(page, "Healthy", "h1")


async def test_a_read_only_user_sees_no_controls(page, site):
    await site.charge("seen")
    await page.goto(site.urls["n1"])
    await sign_in(page, await site.token("viewer", "read"))
    await shows(page, "payments", "#resource-payments")
    await expect(page.locator("main button")).to_have_count(0)
    await page.get_by_role("link", name="payments", exact=True).click()
    await shows(page, "seen", ".list")
    await expect(page.get_by_role("checkbox")).to_have_count(0)


async def test_a_command_links_to_its_follow_up_and_back(page, site):
    await site.charge("linked", {MARKUP: "<b>bold</b>"})
    await visit(page, site, "command", id="linked")
    await shows(page, f"Metadata{MARKUP}<b>bold</b>")
    await page.get_by_role("link", name="on-end-").click()
    await shows(page, '"command_id": "linked"')
    await page.get_by_role("link", name="linked").click()
    await shows(page, "linked", "h1")


async def test_commands_are_filtered_by_local_time(page, site):
    await site.charge("timed")
    submitted = datetime.fromtimestamp(
        (await command(site, "timed"))["submitted_ns"] // 10**9, ZoneInfo("Asia/Kolkata")
    )
    local = submitted.strftime("%Y-%m-%dT%H:%M:%S").removesuffix(":00")
    await visit(page, site, "commands", search="timed")
    await page.get_by_label("Submitted before").fill(local)
    await shows(page, "No commands found")
    await page.reload()
    await expect(page.get_by_label("Submitted before")).to_have_value(local)
    await page.get_by_role("link", name="Last hour").click()
    await shows(page, "timed", ".list")
    await page.get_by_label("Submitted from").fill("2099-01-01T00:00")
    await shows(page, "No commands found")


async def test_a_bulk_action_covers_all_pages_and_reports_refusals(page, site):
    names = [f"bulk-{number}" for number in range(52)]
    await asyncio.gather(*(site.charge(name, not_before_ns=time.time_ns() + 3600 * 10**9) for name in names[1:]))
    await site.charge(names[0], not_before_ns=time.time_ns() + 3600 * 10**9)
    await visit(page, site, "commands", search="bulk-")
    await page.get_by_label("Select this page").check()
    await shows(page, "50 selected")
    await page.get_by_role("button", name="Select all matches").click()
    await shows(page, "52 selected")
    await page.get_by_label("Select bulk-0", exact=True).uncheck()
    await confirm(page, "Cancel 51 commands")
    await shows(page, "done for 51 of 51", "#toast")
    await shows(page, "51 cancelled", ".counts")
    assert (await command(site, "bulk-0"))["state"] == "committed"

    for name in ("letter-1", "letter-2"):
        await site.mail(name, "dead")
    await visit(page, site, "commands", state="dead")
    await page.get_by_label("Select this page").check()
    await site.client.call("command.discard", {"id": "letter-1"}, leader=True)
    await confirm(page, "Discard 2 dead letters")
    await shows(page, re.compile("done for 1 of 2.*letter-1.*only a dead letter"), "dialog")
    await site.reaches("letter-2", "failed")


async def test_bulk_redrive_leaves_out_a_command_whose_cancellation_was_requested(page, site):
    for name in ("payout-1", "payout-2"):
        await site.mail(name, "dead")
    with pytest.raises(WrongState):
        await site.client.cancel("payout-1")
    await visit(page, site, "commands", search="payout-")
    await shows(page, "cancel requested")
    await page.get_by_label("Select this page").check()
    await confirm(page, "Redrive 1 dead letter")
    await shows(page, "done for 1 of 1", "#toast")
    assert (await command(site, "payout-1"))["cancel_asked_ns"]
    await site.reaches("payout-2", "succeeded")
    await site.client.discard("payout-1")


async def test_a_failed_command_can_be_redriven_from_the_page(page, site):
    site.provider.statuses["lost-route"] = 404
    await site.charge("lost-route")
    await site.reaches("lost-route", "failed")
    del site.provider.statuses["lost-route"]
    await visit(page, site, "command", id="lost-route")
    await confirm(page, "Redrive command")
    await site.reaches("lost-route", "succeeded")


async def test_a_failed_follow_up_is_a_finding_until_it_is_dismissed_on_the_page(page, site):
    await site.charge("unrecorded", payload=b'{"cents": %d}' % 2**70)  # SQLite cannot store that.
    await visit(page, site, "cluster")
    finding = page.locator(".verdict li", has_text="the follow-up of 'unrecorded' has failed")
    await finding.get_by_role("link", name="Show the command").click()
    await confirm(page, "Dismiss command")
    await shows(page, "dismissed by an operator")
    await expect(page.get_by_role("button", name="Dismiss command")).to_have_count(0)
    await visit(page, site, "cluster")
    await shows(page, "voters reachable")
    await expect(finding).to_have_count(0)


async def test_follower_page_explains_why_a_command_waits_and_can_retry_it(page, site):
    site.provider.statuses["unlucky"] = 503
    await site.charge("unlucky")
    await visit(page, site, "command", (await site.cluster.roles())[1], id="unlucky")
    await shows(page, "the next is in")
    del site.provider.statuses["unlucky"]
    await confirm(page, "Retry command")
    await site.reaches("unlucky", "succeeded")


async def test_a_failing_resource_comes_first_with_its_error(page, site):
    site.provider.status, site.provider.errors[401] = 401, "<img src=x>"
    await asyncio.gather(*(site.charge(f"refused-{number}") for number in range(10)))
    await visit(page, site, "cluster")
    await expect(page.locator("h1")).to_have_text("Failing")
    await expect(page.locator("article").first).to_contain_text(re.compile("payments.*<img src=x>.*Next step: check"))
    await page.set_viewport_size({"width": 360, "height": 700})
    assert await page.evaluate("document.documentElement.scrollWidth") <= 360
