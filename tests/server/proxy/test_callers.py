"""The proxy lends the API's key only to its own user, or to callers with its secret."""

import pytest

from fencepost.base.errors import ConfigurationError, ResourceUnavailable
from fencepost.base.token import FencingToken
from fencepost.outbox.resource import AttemptStatus
from fencepost.resources.http.adapter import HttpResource
from fencepost.resources.http.effect import HttpEffect
from fencepost.resources.http.settings import Settings
from fencepost.server.process.accepted_secrets import AcceptedSecrets
from fencepost.server.proxy.callers import guarded

from ...cli.running import run, start
from ...servers.http_api import http_api, http_api_server
from .serving_helpers import one, proxy, refused

__all__ = ["http_api", "http_api_server", "proxy"]

pytestmark = [pytest.mark.slow, pytest.mark.servers]

OLD, NEW = "the-secret-of-last-year", "the-secret-of-this-year"
HEADER = "X-Fencepost-Secret"


async def test_every_request_needs_the_secret(proxy):
    (proxy.folder / "secret").write_text(f"{OLD}, {NEW}\n")
    proxy.start(secret_file='"secret"', insecure="true")
    for given in (None, OLD[:-1], f"{OLD}, {NEW}", OLD, NEW):
        proxy.client.headers = {HEADER: given} if given else {}
        reads = [await proxy.client.get(path) for path in ("/operations/none", "/.fencepost/status")]
        statuses = [each.status_code for each in (*reads, await proxy.claim(1), await proxy.post("a"))]
        assert statuses == ([404, 200, 200, 201] if given in (OLD, NEW) else [401] * 4)
        assert proxy.sent() == (given in (OLD, NEW))


async def test_secret_is_not_passed_on():
    async def api(scope, receive, send):
        seen.extend(scope["headers"])

    seen, secret = [], (b"x-fencepost-secret", NEW.encode())
    await guarded(api, None, AcceptedSecrets("proxy", NEW))({"headers": [secret, (b"a", b"1"), secret]}, None, None)
    assert seen == [(b"a", b"1")]


@pytest.mark.parametrize("headers", [{"Host": "rebound.invalid"}, {"Origin": "http://other.invalid"}])
@pytest.mark.parametrize(("insecure", "status"), [("false", 401), ("true", 404)])
async def test_page_in_the_own_users_browser_is_refused_unless_the_proxy_is_insecure(proxy, headers, insecure, status):
    proxy.start(insecure=insecure)
    assert (await proxy.client.get("/operations/none", headers=headers)).status_code == status


def test_start_and_check_give_the_same_refusal(proxy):
    path, reason = str(proxy.write(listen='"192.0.2.1:7301"')), "port 192.0.2.1:7301 is not opened"
    checked = run("proxy", "--config", path, "--check")
    assert (checked.exit_code, reason in checked.stderr) == (2, True)
    assert reason.encode() in refused(start("proxy", "--config", path))
    proxy.write(listen='"192.0.2.1:7301"', secret_env='"SECRET"')
    assert [run("proxy", "--config", path, "--check", SECRET=each).exit_code for each in ("short", NEW)] == [2, 0]


def test_a_resource_reads_its_secrets_as_the_proxy_does():
    settings = Settings(name="api", url="http://127.0.0.1:7301", proxied=True, secret_env="SECRET")
    assert settings.secret_headers({"SECRET": f", {NEW} {OLD}"}) == (("X-Fencepost-Secret", NEW),)
    with pytest.raises(ConfigurationError, match="at least 16 characters"):
        settings.secret_headers({"SECRET": "short"})


async def test_commands_of_a_resource_with_the_wrong_secret_wait(proxy):
    def resource(secret):
        effects = {"credit": HttpEffect("/credits")}
        settings = Settings(name="api", url=proxy.url, effects=effects, proxied=True, secret_env="SECRET")
        return HttpResource(settings, "shop", {"SECRET": secret})

    (proxy.folder / "secret").write_text(NEW)
    proxy.start(secret_file='"secret"')
    wrong, right = resource(OLD), resource(f"{NEW},{OLD}")
    try:
        for each in (wrong, right):
            await each.open()
        with pytest.raises(ResourceUnavailable, match="does not admit this node"):
            await wrong.claim(FencingToken(1, 1), "n1")
        assert "the credentials are refused" in (outcome := await one(wrong, 1, "a")).error
        assert (outcome.status is AttemptStatus.FAILED, proxy.sent()) == (False, 0)
        await right.claim(FencingToken(1, 2), "n2")
        assert (await one(right, 2, "a")).status is AttemptStatus.SUCCEEDED
    finally:
        for each in (wrong, right):
            await each.close()
