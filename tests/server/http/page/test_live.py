"""The page in headless Chromium, and the monitoring queries, against real nodes."""

import asyncio
import re
from itertools import filterfalse

import pytest
import pytest_asyncio
from playwright.async_api import expect
from prometheus_client.parser import text_string_to_metric_families

from fencepost import Command, Wait
from fencepost.base.errors import LeaseLost
from fencepost.outbox.health.findings import HALTED
from fencepost.testing.cluster.local import node_command

from ....cli.running import environment
from ....deploy.files import alerts, dashboard_queries, is_about_logs
from ....end_to_end.support import credit
from ....processes import kill_async, start_process_async
from ....waiting import eventually_async
from .site import MARKUP, running_site, shows, sign_in, visit

pytestmark = [pytest.mark.endure, pytest.mark.asyncio(loop_scope="module")]
shared = pytest_asyncio.fixture(scope="module", loop_scope="module")


@shared
async def site(tmp_path_factory):
    async with running_site(tmp_path_factory.mktemp("page")) as running:
        running.enqueue_bad_row(MARKUP)
        await running.mail("always-dead", "dead")
        await running.mail("always-in-doubt", "in-doubt")
        yield running


async def test_a_reader_signs_in_sees_no_actions_and_is_signed_out_by_revocation(page, site):
    await page.goto(f"{site.urls['n1']}/#command?id=always-dead")
    await sign_in(page, "wrong")
    await shows(page, "UNAUTHENTICATED")
    await sign_in(page, await site.token("shop", "submit"))
    await shows(page, "needs the right 'read'")
    await sign_in(page, await site.token("viewer", "read"))
    await shows(page, "connection reset")
    await expect(page.get_by_role("button")).to_have_text(["Sign out"])
    await site.client.call("token.revoke", {"name": "viewer"}, leader=True)
    await expect(page).to_have_title("Sign in · fencepost")
    assert "connection reset" not in await page.content()


async def test_a_finding_shows_its_error_only_to_a_viewer_who_may_read_it(page, site):
    await site.charge("unrecorded", payload=b'{"cents": %d}' % 2**70)  # Its follow-up fails with no code.
    await site.mail("head", "in-doubt", f'{{"in-doubt": "no mailbox {MARKUP}"}}', lane="stuck")
    await site.mail("behind", "committed", lane="stuck")
    await page.goto(site.urls["n1"])
    await sign_in(page, submitter := await site.token("mailer", "submit"))
    await shows(page, "needs the right 'read'")
    assert "no mailbox" not in await page.content()
    await sign_in(page, await site.token("reader", "read"))
    await shows(page, f"no mailbox {MARKUP}", ".verdict li:has(a:text('Show the command')):has-text('mail')")
    await shows(page, f"{2**70}, which does not fit", ".verdict li:has-text('follow-up of')")
    assert "withheld" not in await page.content()
    leader, _ = await site.cluster.roles()
    async with site.cluster.http(leader, token=site.operator) as http:
        findings = (await http.get("/v1/cluster")).json()["findings"]
        texts = [(await http.get(path)).text for path in ("/metrics", "/readyz", "/leader")]
        refused = await http.get("/v1/cluster", headers={"Authorization": f"Bearer {submitter}"})
    assert (refused.status_code, re.findall(f"no mailbox|{2**70}", f"{findings}{texts}")) == (403, [])


async def test_a_client_certificate_needs_no_sign_in(browser, site):
    admin = site.cluster.credentials
    certificate = {"origin": site.urls["n1"], "certPath": admin.cert, "keyPath": admin.key}
    async with await browser.new_page(ignore_https_errors=True, client_certificates=[certificate]) as page:
        await page.goto(site.urls["n1"])
        await shows(page, "admin", "#session")


async def test_page_escapes_markup_shows_exact_numbers_and_fits_a_phone(page, site):
    name = MARKUP + "x" * 150
    payload = r'{"a":[12345678901234567890123,0.1000000000000000000001,{}],"b":"\\\"},<img>"}'
    await site.mail(name, "succeeded", payload, lane=MARKUP)
    await page.set_viewport_size({"width": 360, "height": 700})
    for view, query in (("cluster", {}), ("commands", {"lane": MARKUP}), ("command", {"id": name})):
        await visit(page, site, view, **query)
        await expect(page.locator("td, dd").filter(has_text=MARKUP).first).to_be_visible()
        assert await page.locator("main img").count() == 0
        assert await page.evaluate("document.documentElement.scrollWidth") <= 360
    await expect(page.locator("pre")).to_have_count(2)
    assert ["".join(text.split()) for text in await page.locator("pre").all_inner_texts()] == [payload] * 2


async def test_commands_are_searched_paged_and_filtered_and_refreshes_keep_the_focus(page, site):
    await asyncio.gather(*(site.client.submit(credit(f"order-{number}")) for number in range(51)))
    await visit(page, site, "commands")
    ids = page.locator(".list a")
    await page.get_by_label("Id contains").fill("rder-")
    await site.client.submit(credit("order-51"))
    await expect(ids).to_have_text([f"order-{number}" for number in range(51, 1, -1)])
    await expect(page.get_by_label("Id contains")).to_be_focused()
    await page.get_by_role("link", name="Older").click()
    await expect(ids).to_have_text(["order-1", "order-0"])
    await page.get_by_label("Id contains").fill("always")
    await page.get_by_label("State").get_by_role("link", name="dead").click()
    await expect(ids).to_have_text(["always-dead"])


async def test_repeated_attempts_are_collapsed_in_a_commands_history(page, site):
    site.provider.statuses["unlucky"] = 503
    await site.charge("unlucky")
    await eventually_async(lambda: site.provider.calls.count("unlucky") >= 3, within_s=30, what="three attempts")
    del site.provider.statuses["unlucky"]
    await site.reaches("unlucky", "succeeded")
    last = site.provider.calls.count("unlucky")
    await visit(page, site, "command", id="unlucky")
    attempts = page.locator("td[data-label=Attempt]:visible")
    await expect(attempts).to_have_text(["", f"1\u2013{last - 1}", str(last), str(last)])
    await page.get_by_text(f"All {2 * last + 1} steps").click()
    await expect(page.locator("details tbody tr:visible")).to_have_count(2 * last + 1)


async def test_each_action_is_confirmed_and_works_by_keyboard(page, site):
    await site.mail("Resolve", "in-doubt", lane="blocked")
    await site.mail("Cancel", "committed", lane="blocked")
    await site.mail("Redrive", "dead")
    await site.mail("Discard", "dead")
    for verb, consequence, keys, state in (
        ("Cancel", "No further attempt", "Tab Enter", "cancelled"),
        ("Redrive", "executed again", "Tab Enter", "succeeded"),
        ("Discard", "never be executed", "Tab Enter", "failed"),
        ("Resolve", "executes nothing", "Shift+Tab o k Shift+Tab Space Enter", "dead"),
    ):
        await visit(page, site, "command", id=verb)
        await shows(page, verb, "h1")
        await page.get_by_role("button", name=f"{verb} command").press("Enter")
        await shows(page, consequence, "dialog")
        await expect(page.get_by_role("button", name="Go back")).to_be_focused()
        for key in keys.split():
            await page.keyboard.press(key)
        await site.reaches(verb, state)
        await shows(page, state, ".heading .badge")
        await expect(page.locator("dialog")).to_be_hidden()

    await page.get_by_role("button", name="Discard command").click()
    await site.client.call("command.discard", {"id": "Resolve"}, leader=True)
    await page.locator("dialog .primary").click()
    await shows(page, "WRONG_STATE", "dialog")
    await expect(page.get_by_role("button", name="Go back")).to_be_focused()


async def test_a_scope_shows_its_token_and_can_be_taken_from_its_holder(page, site):
    async def hold():
        async with asyncio.timeout(60), site.client.lead(MARKUP, ttl_s=600) as leader:
            await visit(page, site, "scopes")
            await shows(page, str(leader.token), "td[data-label=Token]")
            await page.get_by_role("button", name="Resign").click()
            await asyncio.shield(page.locator("dialog .primary").click())
            await asyncio.Event().wait()

    with pytest.raises(LeaseLost):
        await hold()
    await shows(page, "No scopes found")


async def test_the_nodes_export_every_series_of_the_alerts_and_the_dashboard(site):
    async def counted():
        return (await site.cluster.leader())["sources"]["shop"]["refused"]

    await eventually_async(counted, within_s=30, what="the source's counts")
    async with site.cluster.http((await site.cluster.roles())[0]) as http:
        families = text_string_to_metric_families((await http.get("/metrics")).text)
    samples = [sample for family in families for sample in family.samples]
    for query in filterfalse(is_about_logs, [*alerts().values(), *dashboard_queries()]):
        grouped = set(", ".join(re.findall(r"by \((.*?)\)", query)).split(", ")) - {"", "job", "instance"}
        # These nodes have no state machine or log. The tests of their metrics look for those series.
        for name, selector in re.findall(r"(fencepost_(?!machine_)\w+)(\{.*?\})?", query):
            found = [sample.labels for sample in samples if sample.name == name and grouped <= set(sample.labels)]
            assert found, query
            for label, values in re.findall(r'(\w+)=~?"([^$"]+)"', selector):
                assert set(values.split("|")) <= {labels[label] for labels in found}, query


async def test_the_page_follows_a_transfer_a_lost_quorum_and_a_lost_connection(page, site):
    _, node = await site.cluster.roles()
    others = [each for each in site.urls if each != node]
    await visit(page, site, "cluster", node)
    await shows(page, "Source shop has 1 refused row", ".verdict")
    await page.get_by_role("article", name=node).get_by_role("button").click()
    await page.locator("dialog .primary").click()
    await shows(page, f"{node} leads in term", ".verdict")
    await shows(page, re.compile(f"{node}.*elect.*fence.*reconcile"), "tr:has(.badge:text('current'))")

    await page.context.set_offline(True)
    await shows(page, "Disconnected", "#connection")
    await shows(page, "Last seen", "h1")
    await shows(page, re.compile(r"mail has \d+ commands? in doubt.mail has \d+ dead letter"), ".verdict")
    await expect(page.locator("main button:enabled")).to_have_count(0)
    await page.context.set_offline(False)
    site.cluster.freeze(*others)
    try:
        await expect(page.locator("h1")).to_have_text("No leader")
        await shows(page, "1 of 3 voters reachable")
        await visit(page, site, "commands", node, state="dead")
        await shows(page, "This view resumes when there is one")
    finally:
        site.cluster.thaw(*others)
    await shows(page, "always-dead")


async def test_the_page_keeps_showing_the_demo_while_the_node_that_served_it_is_frozen(page, tmp_path):
    # The first leader serves the page. The demo waits at each step until this test sends it a line.
    prelude = """
import asyncio
from fencepost.cli.demo import stage, viewer
viewer.Viewer.pause = lambda self: asyncio.to_thread(input)
healthy = stage.Stage._healthy
leads = lambda self, node: node in self._seen and self._seen[node].confirmed
stage.Stage._healthy = lambda self: sorted(healthy(self), key=lambda node: not leads(self, node))
"""
    pipes = dict.fromkeys(("stdin", "stdout"), asyncio.subprocess.PIPE)
    command = (*node_command(prelude), "demo", "--open", "--keep", tmp_path)
    demo = await start_process_async(command, env=environment(BROWSER="true"), **pipes)
    try:
        await demo.stdout.readuntil(b"Watch it live\n")
        await page.goto((await demo.stdout.readline()).split()[0].decode())
        await shows(page, "Healthy", "h1")
        leader = await page.locator(".leads h3").inner_text()
        await shows(page, f"via {leader}")
        demo.stdin.write(b"\n")
        await shows(page, f"{leader} does not answer", ".verdict")
        await shows(page, "Needs attention", "h1")
        demo.stdin.write(b"\n")
        await page.locator("td:has-text('refused its stale token') a").first.click()
        await shows(page, f"ledger refused the stale token of {leader}")
        output, _ = await demo.communicate(b"\n")
        assert demo.returncode == 0, output.decode()
    finally:
        await kill_async(demo)


async def test_scheduled_commands_have_their_own_tab_and_due_time(page, site):
    reminder = Command("reminder", "mail", "send", "", b"{}", not_before_ns=4_070_952_000 * 10**9)
    await site.client.submit(reminder, wait=Wait.COMMITTED)
    await visit(page, site, "cluster")
    await shows(page, "1 command scheduled. The next is due at 2099-01-01")
    await page.get_by_role("link", name="1 command", exact=True).click()
    await shows(page, "scheduled for 2099-01-01", ".list")
    await page.get_by_role("link", name="pending").click()
    await shows(page, "always-in-doubt", ".list")
    await expect(page.locator(".list")).not_to_contain_text("reminder")
    await site.client.cancel("reminder")


async def test_losses_are_paged_past_an_empty_page_and_fit_a_phone(page, site):
    async def answer(route):
        cursor = re.search(r"cursor=(\d+)", route.request.url)
        start, end, following = {None: (0, 0, "1"), "1": (0, 50, "2"), "2": (50, 51, None)}[cursor and cursor[1]]
        row = {"lost": "row", "name": "shop", "resource": "mail", "effect": "send", "state": "committed", "held": True}
        rows = [row | {"id": f"{MARKUP}-{number}", "may_have_been_applied": True} for number in range(start, end)]
        await route.fulfill(json={"commands": rows, "next_cursor": following})

    await page.set_viewport_size({"width": 360, "height": 700})
    await visit(page, site, "losses", name="shop", lost="row", accepted="true")
    await shows(page, "No losses found")
    await page.route("**/v1/losses?*", answer)
    await expect(page.locator("tbody tr")).to_have_count(50)
    await page.get_by_role("link", name="Next").click()
    await expect(page.locator("tbody tr")).to_contain_text([f"{MARKUP}-50"])
    await expect(page.locator("tbody tr")).to_contain_text("may have been applied")
    assert await page.evaluate("document.documentElement.scrollWidth") <= 360


async def test_a_halt_is_explained_once(page, site):
    async def halted(route):
        body = await (await route.fetch()).json()
        halt = {"subject": "source", "name": "shop", "severity": "failing", "cause": "disagreement"}
        body["findings"] = [halt | {"message": "an older copy", "remedy": "put it back"}]
        body["findings"].append(halt | {"cause": "errors", "message": HALTED, "echo": True})
        for node in body["nodes"]:
            for each in (*node["resources"].values(), *node["sources"].values()):
                each["health"] = {"state": "failing", "last_error": "an older copy", "remedy": "put it back"}
        await route.fulfill(json=body)

    await visit(page, site, "cluster")
    await shows(page, "Resources")
    await page.route("**/v1/cluster?*", halted)
    await shows(page, "The cluster has halted")
    text = await page.locator("main").inner_text()
    await page.unroute_all(behavior="wait")
    assert (text.count("an older copy"), text.count("put it back"), text.count("has halted")) == (1, 1, 1)
