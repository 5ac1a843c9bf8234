import pytest_asyncio


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def browser():
    from .site import chromium  # `make test` loads this file too, and does not install the browser driver.

    async with chromium() as launched:
        yield launched


@pytest_asyncio.fixture(loop_scope="module")
async def page(browser):
    """Fails the test on a script error or a violation of the content security policy."""
    errors = []
    async with await browser.new_page(ignore_https_errors=True, timezone_id="Asia/Kolkata") as opened:
        opened.on("pageerror", lambda error: errors.append(error.stack))
        opened.on("console", lambda line: "Failed to load" in line.text or line.type != "error" or errors.append(line))
        yield opened
    assert errors == []
