"""The status page in Chromium. The page is open already, and the processes of the browser count as the caller."""

import asyncio
import os
import shutil
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from typing import Any
from urllib.parse import parse_qsl, urlencode

from playwright.async_api import Locator, async_playwright

from benchmarks.interfaces.timing import Interface, peak_bytes, processor_s

OFFLINE = ["--disable-gpu", "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1"]
SETTLE_S = 0.5
"""A new browser goes on working for a while after it has shown its first page."""


class Caller(Interface):
    @asynccontextmanager
    async def connected(self) -> AsyncIterator[None]:
        async with (
            async_playwright() as driver,
            await driver.chromium.launch(executable_path=shutil.which("chromium"), args=OFFLINE) as browser,
        ):
            self._page = await browser.new_page()
            self._page.set_default_timeout(120_000)
            await self._page.goto(self.job.url)
            await self.status(None)
            await asyncio.sleep(SETTLE_S)
            yield

    async def _visit(self, view: str, query: dict[str, Any], selector: str) -> Locator:
        """It passes another view, so that nothing is left of the previous answer."""
        await self._page.goto(f"{self.job.url}/#scopes")
        await self._page.wait_for_selector("h1:text-is('Scopes')")
        await self._page.goto(f"{self.job.url}/#{view}?{urlencode(query)}")
        await self._page.wait_for_selector(selector)
        return self._page.locator(selector)

    async def status(self, _: None) -> str:
        return await (await self._visit("cluster", {}, ".node.leads h3")).inner_text()

    async def look_up(self, id: str) -> str:
        return await (await self._visit("command", {"id": id}, "main .heading .badge")).first.inner_text()

    async def find(self, filters: dict[str, Any]) -> int:
        query, count = {name: filters[name] for name in filters.keys() - {"newest_first", "limit"}}, 0
        while True:  # The page gives up a long search, and offers to go on.
            count += await (await self._visit("commands", query, ".list")).locator("tbody tr").count()
            older = self._page.locator("a:text-is('Older')")
            if count == filters.get("limit") or not await older.count():
                return count
            query = dict(parse_qsl((await older.get_attribute("href") or "").partition("?")[2]))

    async def cancel(self, filters: dict[str, Any]) -> int:
        return await self._decide("Cancel", filters)

    async def redrive(self, filters: dict[str, Any]) -> int:
        return await self._decide("Redrive", filters)

    async def _decide(self, label: str, filters: dict[str, Any]) -> int:
        await self._visit("commands", filters, ".list")
        await self._page.click("button:text-is('Select all matches')")
        await self._page.click(f".selection button:has-text('{label}')")
        await self._page.click("dialog button.primary")
        report = await self._page.get_by_text(f"{label}: done for").inner_text()
        return int(report.split()[3].replace(",", ""))

    async def read(self, options: dict[str, Any]) -> int:
        found = await self._visit("records", {"stream": options.get("stream", "")}, ".list")
        return await found.locator("tbody tr").count()

    def processor_s(self) -> float:
        return processor_s(browser_processes())

    def peak_bytes(self) -> int:
        return peak_bytes(browser_processes())


def browser_processes() -> list[int]:
    """The descendants of Playwright's driver, which is this process's child."""

    def below(process: int) -> Iterator[int]:
        for path in Path(f"/proc/{process}/task").glob("*/children"):
            with suppress(OSError):  # The thread has ended.
                for child in map(int, path.read_text().split()):
                    yield child
                    yield from below(child)

    return list(below(os.getpid()))[1:]
