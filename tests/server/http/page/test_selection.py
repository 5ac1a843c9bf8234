"""Finding, selecting and deciding many commands on the page."""

import asyncio
import re
from collections import Counter

import pytest
import pytest_asyncio
from playwright.async_api import expect

from fencepost import Command, Wait
from fencepost.client.api import submit_replacement
from fencepost.outbox.state.codec import Replace, encode

from ....waiting import eventually_async
from .site import MARKUP, confirm, running_site, shows, visit

pytestmark = [pytest.mark.endure, pytest.mark.asyncio(loop_scope="module")]
IN_2099_NS = 4_070_952_000 * 10**9


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def site(tmp_path_factory):
    async with running_site(tmp_path_factory.mktemp("selection")) as running:
        yield running


async def schedule(site, *names):
    await asyncio.gather(*(site.charge(name, not_before_ns=IN_2099_NS) for name in names))


async def states(site, search):
    return Counter([row.state async for row in site.client.commands(search=search)])


async def reach(site, search, **wanted):
    async def look():
        return await states(site, search) == wanted

    await eventually_async(look, within_s=60, what=f"{search} {wanted}")


async def select_all(page, site, node="n1", **filters):
    await visit(page, site, "commands", node, **filters)
    await page.get_by_role("button", name="Select all matches").click()
    await shows(page, "selected", ".selection")


async def test_one_request_stops_the_confirmed_commands_even_if_the_page_closes_and_the_leader_changes(page, site):
    await site.client.pause("payments")
    await asyncio.gather(*(site.charge(f"FEB-{number}", lane="payroll") for number in range(1200)))
    await site.charge("REFUND-FEB-1")
    _, follower = await site.cluster.roles()
    await select_all(page, site, follower, prefix="FEB-")
    await page.get_by_label("Select FEB-1198", exact=True).uncheck()
    await page.get_by_role("button", name="Cancel 1,199 commands").click()
    await expect(page.locator("dialog .ids")).to_have_text(
        "FEB-0, FEB-1, FEB-2, 1,193 more, FEB-1196, FEB-1197, FEB-1199"
    )
    await shows(page, "1,199 committed on payments", "dialog")
    await site.charge("FEB-late")
    await page.route("**/v1/selection/cancel", lambda _: None)  # These requests never reach the cluster.
    async with page.expect_request("**/v1/selection/cancel"):
        await page.locator("dialog .primary").click()
    await page.goto("about:blank")
    await site.client.resume("payments")
    await site.client.call("cluster.transfer_leader", {"target": follower}, leader=True)
    await reach(site, "FEB-", cancelled=1199, succeeded=3)
    assert {name for name in site.provider.calls if "FEB-" in name} == {"FEB-1198", "FEB-late", "REFUND-FEB-1"}


async def test_the_counts_follow_the_filters_and_the_work(page, site):
    await schedule(site, "MAR-later", "MAR-never", "APR-later")
    await asyncio.gather(*map(site.charge, ("MAR-1", "MAR-2", "MAR-3", "REFUND-MAR-1")))
    await visit(page, site, "commands", prefix=" MAR-", state="scheduled")
    await shows(page, re.compile("^5 all0 pending2 scheduled2 committed.*3 succeeded.*0 cancelled"), ".counts")
    await site.client.call("command.cancel", {"id": "MAR-never"}, leader=True)
    await shows(page, re.compile("^5 all0 pending1 scheduled.*3 succeeded.*1 cancelled"), ".counts")
    await page.get_by_label("Id contains").fill("-1")
    await shows(page, re.compile("^1 all.*1 succeeded.*0 cancelled"), ".counts")
    await page.get_by_label("Lane").fill("none")
    await shows(page, re.compile("^0 all"), ".counts")


async def test_a_count_of_several_requests_is_marked_until_it_is_complete(page, site):
    last = asyncio.Event()

    async def answer(route):
        if is_last := "cursor=7" in route.request.url:
            await last.wait()
        await route.fulfill(json={"commands": [], "counts": {"dead": 2}, "next_cursor": None if is_last else "7"})

    await page.route(re.compile("count=true"), answer)
    await visit(page, site, "commands", prefix="many")
    await shows(page, "2+ all", ".counts")
    last.set()
    await shows(page, "4 all", ".counts")


async def test_the_focus_stays_near_its_place_after_a_confirmation(page, site):
    await schedule(site, "focus-1", "focus-2", "focus-3")
    focused, cancel = page.locator("main :focus"), page.get_by_role("button", name=re.compile("^Cancel"))

    async def decide(*keys):
        await cancel.press("Enter")
        for key in keys:
            await page.keyboard.press(key)
        await expect(page.locator("dialog")).to_be_hidden()

    await visit(page, site, "commands", prefix="focus-")
    await page.get_by_label("Select focus-1").check()
    for key in ("Escape", "Enter"):
        await decide(key)
        await expect(cancel).to_be_focused()
    await decide("Tab", "Enter")
    await expect(focused).to_have_text("Select all matches")

    await visit(page, site, "command", id="focus-2")
    await decide("Tab", "Enter")
    await shows(page, "cancelled", ".heading .badge")
    await expect(page.locator("main:focus-within")).to_have_count(1)

    # Someone else cancels it meanwhile, so the button is gone when the viewer goes back.
    await visit(page, site, "command", id="focus-3")
    await shows(page, "focus-3", "h1")
    await cancel.press("Enter")
    await site.client.call("command.cancel", {"id": "focus-3"}, leader=True)
    await shows(page, "cancelled", ".heading .badge")
    await page.keyboard.press("Escape")
    await expect(page.locator("main:focus-within")).to_have_count(1)


async def test_every_outcome_of_a_large_selection_is_reported(page, site):
    await schedule(site, *(f"large-{number}" for number in range(1100)))
    await site.client.pause("payments")
    await site.charge("large-paid")
    await select_all(page, site, prefix="large-")
    await site.client.resume("payments")
    await site.reaches("large-paid", "succeeded")
    await confirm(page, "Cancel 1,101 commands")
    await shows(page, re.compile("done for 1,100 of 1,101.*large-paid.*no longer be cancelled"), "dialog")
    assert await states(site, "large-") == {"cancelled": 1100, "succeeded": 1}


async def test_a_lost_connection_is_reported_according_to_whether_the_cancellation_had_begun(page, site):
    await schedule(site, "cut-1", "cut-2")
    await select_all(page, site, prefix="cut-")
    await page.route("**/v1/selection/begin-cancel", lambda route: route.abort(), times=1)
    await page.route("**/v1/selection/cancel", lambda route: route.abort())
    await confirm(page, "Cancel 2 commands")
    await shows(page, "cannot be reached", "dialog [role=alert]")
    assert await states(site, "cut-") == {"committed": 2}
    await page.locator("dialog .primary").click()
    await shows(page, "no answer for 2 commands. The cluster goes on to cancel them", "dialog")
    await reach(site, "cut-", cancelled=2)


async def test_the_browser_asks_before_it_leaves_a_request_that_needs_the_page(page, site):
    await schedule(site, "left-1")
    await select_all(page, site, prefix="left-")
    await page.route("**/v1/selection/*", lambda _: None)
    async with page.expect_request("**/v1/selection/begin-cancel"):
        await confirm(page, "Cancel 1 command")
    async with page.expect_event("dialog") as asked:
        await page.evaluate("setTimeout(() => location.reload())")
    assert (await asked.value).type == "beforeunload"
    await (await asked.value).dismiss()


async def test_a_selection_is_dropped_when_another_cluster_answers(page, site):
    async def restored(route):
        cluster = await (await route.fetch()).json()
        for node in cluster["nodes"]:
            node["history"]["origin"] = "another"
        await route.fulfill(json=cluster)

    await schedule(site, "earlier-1")
    await select_all(page, site, prefix="earlier-")
    await page.get_by_role("button", name="Cancel 1 command").click()
    await page.route("**/v1/cluster?*", restored)
    await expect(page.locator("dialog")).to_be_hidden()
    await expect(page.get_by_label("Select earlier-1")).not_to_be_checked()
    await page.unroute_all(behavior="ignoreErrors")


async def test_the_rows_of_earlier_filters_cannot_be_selected(page, site):
    await schedule(site, "typed-1")
    await visit(page, site, "commands", prefix="typed-")
    await expect(page.get_by_label("Select typed-1")).to_be_enabled()
    await page.route("**/v1/commands?*", lambda _: None)
    await page.get_by_label("Id starts with").fill("typed-2")
    await expect(page.get_by_label("Select typed-1")).to_be_disabled()
    await expect(page.get_by_role("button", name="Select all matches")).to_be_disabled()


async def test_a_refused_redrive_holds_back_the_rest_of_its_lane(page, site):
    for name, lane in (("again-1", "a"), ("again-2", "a"), ("again-3", "b")):
        site.provider.statuses[name] = 404
        await site.charge(name, lane=lane)
        await site.reaches(name, "failed")
        del site.provider.statuses[name]
    await select_all(page, site, prefix="again-")
    await site.client.redrive("again-1")
    await confirm(page, "Redrive 3 failed commands")
    await shows(page, re.compile("done for 1 of 3.*1 command not tried.*again-1"), "dialog")
    await reach(site, "again-", succeeded=2, failed=1)
    await site.reaches("again-2", "failed")


async def test_a_pasted_id_is_found_with_spaces_around_it_and_so_is_one_that_has_them(page, site):
    await schedule(site, "pasted-1", " spaced-1 ", "spaced-10")
    await visit(page, site, "commands")
    for field, text, found in (
        ("Id contains", " pasted-1 ", ["pasted-1"]),
        ("Id contains", " spaced-1 ", ["spaced-10", "spaced-1"]),
        ("Id contains", "", None),
        ("Id starts with", " spaced-1 ", ["spaced-1"]),
        ("Id starts with", "\tpasted-1 ", ["pasted-1"]),
    ):
        await page.get_by_label(field).fill(text)
        if found:
            await expect(page.locator(".list a")).to_have_text(found)
    await shows(page, "so they are ignored")
    await page.get_by_role("button", name="Select all matches").click()
    await shows(page, "1 selected")


async def test_the_overview_counts_a_failed_command_until_it_is_replaced(page, site):
    before = (await states(site, ""))["failed"]
    site.provider.statuses["typo"] = 404
    await site.charge("typo")
    figure = page.locator(".figure", has_text="Failed").locator("strong")
    await visit(page, site, "cluster")
    await expect(figure).to_have_text(str(before + 1))
    corrected = Command("typo~r1", "payments", "charge", "", b'{"cents": 1}')
    await submit_replacement(site.client, corrected, Replace(encode(corrected), "typo", False), Wait.DONE)
    await expect(figure).to_have_text(str(before))
    await figure.click()
    await shows(page, "failed (1 replaced)", ".counts")
    await expect(page.locator("tr", has_text="Replaced by typo~r1").locator(".badge")).to_have_text("replaced")
    await expect(page.get_by_label("Select typo", exact=True)).to_be_disabled()
    await page.get_by_role("link", name="typo", exact=True).click()
    await shows(page, "Replaced by typo~r1", ".notice.accent")
    await expect(page.locator("main :is(button, .heading .bad, .notice.bad)")).to_have_count(0)


async def test_the_actions_are_a_few_keys_from_any_row(page, site):
    await schedule(site, *(f"key-{number}" for number in range(50)))
    await visit(page, site, "commands", prefix="key-")
    await page.get_by_label("Select key-25").press("Space")
    for key in ("Enter", "Tab", "Enter"):
        await page.keyboard.press(key)
    await shows(page, "Cancel 1 command?", "dialog")
    await page.keyboard.press("Escape")
    await page.get_by_role("button", name="Select all matches").press("Enter")
    await shows(page, "50 selected")
    for key in ("Tab", "Tab", "Enter", "Tab", "Enter"):
        await page.keyboard.press(key)
    await shows(page, "done for 50 of 50", "#toast")


async def test_nothing_covers_the_actions_on_a_phone(page, site):
    await schedule(site, f"phone-{MARKUP}{'x' * 150}", *(f"phone-{number}" for number in range(60)))
    await page.set_viewport_size({"width": 360, "height": 640})
    await visit(page, site, "commands", prefix="phone-")
    await page.get_by_label("Select phone-59").check()
    await confirm(page, "Cancel 1 command")
    await shows(page, "done for 1 of 1", "#toast")
    await page.get_by_role("button", name="Select all matches").click()
    await shows(page, "60 selected")
    await page.evaluate("scrollTo(0, document.body.scrollHeight)")
    is_on_top = """(all) => all.map((each) => {
        const { x, y, width, height } = each.getBoundingClientRect();
        return document.elementFromPoint(x + width / 2, y + height / 2) === each;
    })"""
    assert await page.locator(".selection button, main > .buttons a").evaluate_all(is_on_top) == [True] * 4
    await page.get_by_role("button", name="Cancel 60 commands").click()
    await shows(page, MARKUP, "dialog")
    assert await page.locator("dialog").evaluate("(dialog) => dialog.scrollWidth <= dialog.clientWidth")
