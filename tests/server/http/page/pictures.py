"""Makes the pictures in docs/pictures/. Run `make pictures`; it needs `chromium` on PATH."""

import asyncio
import tempfile
from pathlib import Path

from ....end_to_end.support import credit
from .diagram import frozen_leader
from .site import chromium, running_site, shows, visit

FOLDER = Path("docs/pictures")


async def stage_incident(site, page):
    """The provider revokes the shop's key while orders keep coming, and an operator has paused the mail."""
    await visit(page, site, "cluster")
    await site.client.call("resource.pause", {"name": "mail", "note": "the mail server is moving"}, leader=True)
    for number in range(1001, 1241):
        if number == 1061:
            site.provider.status = 401
        await site.charge(f"order-{number}")
        await site.client.submit(credit(f"points-{number}"))
        if number % 20 == 0:
            await site.mail(f"newsletter-{number}", "committed")
            async with page.expect_response("**/v1/cluster?*"):  # Spreads the orders over the page's refreshes.
                pass
    await shows(page, "Failing", ".verdict")
    await shows(page, "API key revoked", "#resource-payments")


async def screenshot(folder):
    async with running_site(folder) as site, chromium() as browser:
        page = await browser.new_page(ignore_https_errors=True, viewport={"width": 1100, "height": 1400})
        await stage_incident(site, page)
        nodes = await page.locator(".nodes").bounding_box()
        return await page.screenshot(clip={"x": 0, "y": 0, "width": 1100, "height": nodes["y"] + nodes["height"] + 10})


def main():
    FOLDER.mkdir(exist_ok=True)
    (FOLDER / "frozen-leader.svg").write_text(frozen_leader())
    with tempfile.TemporaryDirectory() as folder:
        (FOLDER / "status-page.png").write_bytes(asyncio.run(screenshot(Path(folder))))


if __name__ == "__main__":
    main()
