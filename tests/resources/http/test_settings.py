"""What the settings of an HTTP resource do to its requests: address, headers, TLS and a forward proxy."""

import asyncio
import shutil
import socket
import ssl
from contextlib import suppress
from urllib.parse import unquote

import pytest

from fencepost import Command, ConfigurationError, Wait
from fencepost.jepsen.rigs.nodes import LocalCluster
from fencepost.outbox.resource import AttemptWithMetadata
from fencepost.resources.common.http import pool as http_pool
from fencepost.server.config.file import load

from ...servers.raw import forward_proxy, raw_server
from ...servers.scripted import scripted
from ...waiting import eventually_async
from ..subjects import attempt_of, token
from .callers import NODE, api, call, clock, not_sent, pki

__all__ = ["api", "clock", "pki", "scripted"]
pytestmark = pytest.mark.usefixtures("clock")

NAKED = 'guarantee = "naked"\nallow_duplicates = true'
LOGIN = b"Basic bWU6aHVudGVyLzI="  # me:hunter/2


def serving(pki, host="127.0.0.1", clients=ssl.CERT_NONE):
    context = pki.issue("api", host=host).context(server=True)
    context.verify_mode = clients
    return context


@pytest.mark.parametrize(
    ("address", "effect", "target"),
    [
        ("/hooks/a", "", "/hooks/a"),
        ("/hooks/a/", 'path = ""', "/hooks/a/"),
        ("/hooks/a", 'path = "/"', "/hooks/a/"),
        ("/run?sp=%2Frun&sig=a+b", "", "/run?sp=%2Frun&sig=a+b"),
        ("/v1/?key=k", 'path = "/a?n={n}"', "/v1/a?key=k&n=1"),
        ("/hook", 'path = "?n={n}"', "/hook?n=1"),
    ],
)
async def test_an_address_is_used_as_given(api, scripted, address, effect, target):
    for setting in (f'url = "{scripted.url}{address}"', 'url_env = "HOOK"'):
        async with api(setting, effect, HOOK=f"{scripted.url}{address}\n") as resource:
            await call(resource, {"n": 1})
    assert [each.path for each in scripted.requests] == [target] * 2


async def test_a_secret_address_or_header_is_in_no_error(api, scripted):
    scripted.answer = lambda got: (400, {}, f"{got.path} hunter/2abc {got.headers['X-Key']}".encode())
    settings = 'url_env = "HOOK"\nheaders_env.X-Key = "KEY"'
    async with api(settings, HOOK=f"{scripted.url}/hunter1?sig=hunter%2F2abc", KEY="hunter3") as resource:
        assert (await call(resource)).error == "HTTP 400: /***?*** *** ***"
    with pytest.raises(ConfigurationError, match="the url in HOOK: must begin with https") as caught:
        await api(settings, HOOK="hunter.test/hunter", KEY="a").__aenter__()
    assert "hunter" not in str(caught.value.as_dict())


@pytest.mark.parametrize("login", ["hunter_key:", "me:hunter%2F2"])
async def test_credentials_in_the_address_are_in_no_error(api, scripted, login):
    scripted.answer = lambda got: (401, {}, f"{got.headers['Authorization']} {unquote(login)}".encode())
    async with api('url_env = "URL"', URL=scripted.url.replace("//", f"//{login}@")) as resource:
        assert (await call(resource)).error.endswith(("HTTP 401: Basic *** ***:", "HTTP 401: Basic *** me:***"))


@pytest.mark.parametrize("setting", ['authorization_env = "KEY"', 'headers_env.authorization = "KEY"'])
async def test_credentials_in_the_address_are_refused_beside_an_authorization_header(api, scripted, tmp_path, setting):
    environment = {"URL": scripted.url.replace("//", "//me:hunter2@"), "KEY": "Bearer hunter3"}
    with pytest.raises(ConfigurationError, match="in URL would replace the configured Authorization") as caught:
        await api(f'url_env = "URL"\n{setting}', **environment).__aenter__()
    assert "hunter" not in str(caught.value.as_dict())
    (finding,) = load(tmp_path / "n1.toml").resources["api"].check(environment)
    assert (finding.text, finding.unusable) == (caught.value.message, True)


async def test_credentials_in_the_address_are_sent_beside_another_secret_header(api, scripted):
    scripted.answer = lambda got: (200, {}, f'"{got.headers["Authorization"]} {got.headers["X-Key"]}"'.encode())
    settings = 'url_env = "URL"\nauthorization_env = "KEY"\nauthorization_header = "X-Key"'
    async with api(settings, URL=scripted.url.replace("//", "//me:hunter%2F2@"), KEY="key") as resource:
        assert LOGIN + b" key" in (await call(resource)).result


@pytest.mark.parametrize("setting", ['authorization_env = "Bearer hunter2"', 'url_env = "https://me:hunter2@a.test"'])
async def test_a_secret_given_instead_of_a_variable_name_is_not_shown(api, setting):
    with pytest.raises(ConfigurationError) as caught:
        await api(setting).__aenter__()
    assert "not the name of an environment variable" in str(caught.value.as_dict())
    assert "hunter" not in str(caught.value.as_dict())


async def test_sending_the_trace_context_to_the_api_can_be_turned_off(api, scripted):
    parent = f"00-{'1' * 32}-{'2' * 16}-01"
    for setting in ("", "send_trace = false"):
        async with api(f'url = "{scripted.url}"\n{setting}') as resource:
            await resource.execute(token(1), "n1", [AttemptWithMetadata.of(attempt_of(None), {"traceparent": parent})])
    assert [each.headers["traceparent"] for each in scripted.requests] == [parent, None]


@pytest.mark.parametrize(
    ("status", "remedy"),
    [
        (401, "authorization_file"),
        (407, "forward_proxy"),
        (404, "path"),
        (302, "url"),
        (429, "rate"),
        (503, "provider"),
    ],
)
async def test_error_advice_depends_on_the_status_and_not_the_body(api, scripted, status, remedy):
    scripted.answer = lambda _: (status, {}, b"HTTP 401: the forward proxy cannot be reached")
    async with api(f'url = "{scripted.url}"') as resource:
        assert remedy in (await call(resource))._remedy


async def test_headers_of_resource_and_effect_go_with_the_request_and_its_query(api, scripted):
    settings = f'url = "{scripted.url}"\nheaders = {{Version = "1", User-Agent = "shop", account = "none"}}'
    async with api(settings, 'query = "/{operation_id}"\nheaders.Account = "acct {name}"') as resource:
        await call(resource, {"name": "é€"})
        await resource.query(attempt_of({"name": "é€"}))
        for payload in ({"name": "a\r\nVersion: 2"}, {}):
            assert (await call(resource, payload)).status.name == "FAILED"
    sent = [[each.headers.get_all(name) for name in ("Version", "User-Agent", "Account")] for each in scripted.requests]
    assert sent == [[["1"], ["shop"], ["acct é€".encode().decode("latin-1")]]] * 2


async def test_a_private_ca_is_trusted_only_if_configured_and_the_host_is_checked(api, pki):
    async with raw_server(tls=serving(pki)) as server, raw_server(tls=serving(pki, "other.test")) as other:
        async with api(f'url = "{server.url}"') as resource:
            await not_sent(resource, "certificate is not accepted", "ca_file")
        async with api(f'url = "{other.url}"\nca_file = "ca.crt"') as resource:
            await not_sent(resource, "mismatch", "ca_file")
        async with api(f'url = "{server.url}"\nca_file = "ca.crt"') as resource:
            assert (await call(resource)).status.name == "SUCCEEDED"
    assert (len(server.requests), other.requests) == (1, [])


async def test_a_client_certificate_is_presented_and_can_be_replaced(api, pki, tmp_path, monkeypatch):
    monkeypatch.setattr(http_pool, "CERTIFICATES_KEPT_S", 0)
    pki.issue("old", "submit")
    names = []

    async def answer():
        subject = server.writers[-1].get_extra_info("peercert")["subject"]
        names.append(dict(part[0] for part in subject)["commonName"])
        return b"HTTP/1.0 204 No Content\r\n\r\n"

    async with raw_server(answer, tls=serving(pki, clients=ssl.CERT_REQUIRED)) as server:
        settings = f'url = "{server.url}"\nca_file = "ca.crt"\ncert_file = "old.crt"\nkey_file = "old.key"'
        async with api(settings) as resource:
            await call(resource)
            for new, old in zip(pki.issue("new", "submit")[1:], ("old.crt", "old.key"), strict=True):
                shutil.copy(new, tmp_path / old)
            await call(resource)
    assert names == ["old", "new"]


async def test_a_client_certificate_is_presented_if_the_server_asks_after_the_request(api, pki):
    def serve():
        with context.wrap_socket(listener.accept()[0], server_side=True) as link:
            link.recv(1 << 16)
            assert not link.getpeercert()
            link.verify_client_post_handshake()
            link.sendall(b"HTTP/1.1 100 Continue\r\n\r\n")  # The request for the certificate goes out with this.
            link.settimeout(0.01)
            while True:
                with suppress(TimeoutError):
                    assert link.recv(1)
                with suppress(ValueError):  # The certificate is still being read.
                    if link.getpeercert():
                        break
            link.sendall(b"HTTP/1.1 204 No Content\r\n\r\n")

    context = serving(pki, clients=ssl.CERT_REQUIRED)
    context.post_handshake_auth = True
    pki.issue("shop", "submit")
    with socket.create_server(("127.0.0.1", 0)) as listener:
        url = f"https://127.0.0.1:{listener.getsockname()[1]}"
        async with api(f'url = "{url}"\nca_file = "ca.crt"\ncert_file = "shop.crt"\nkey_file = "shop.key"') as resource:
            _, outcome = await asyncio.gather(asyncio.to_thread(serve), call(resource))
    assert outcome.status.name == "SUCCEEDED"


async def test_a_rejected_client_certificate_means_not_sent(api, pki):
    def reject():
        # Keep the socket open until the client disconnects. Otherwise a TCP reset could arrive before the TLS alert.
        with listener.accept()[0] as accepted:
            with pytest.raises(ssl.SSLError):
                context.wrap_socket(accepted.dup(), server_side=True)
            with suppress(OSError):
                while accepted.recv(1 << 16):
                    pass

    context = serving(pki, clients=ssl.CERT_REQUIRED)
    with socket.create_server(("127.0.0.1", 0)) as listener:
        async with api(f'url = "https://127.0.0.1:{listener.getsockname()[1]}"\nca_file = "ca.crt"') as resource:
            await asyncio.gather(
                asyncio.to_thread(reject), not_sent(resource, "rejects the client certificate", "cert_file")
            )


@pytest.mark.parametrize(
    ("settings", "says"),
    [
        ('url = "http://127.0.0.1"\nca_file = "ca.crt"', "does not use TLS"),
        ('url = "https://127.0.0.1"\nca_file = "none.crt"', "ca_file .*none.crt cannot be read"),
        ('url = "https://127.0.0.1"\nca_file = "n1.toml"', "is not a PEM certificate"),
        ('url = "https://127.0.0.1"\ncert_file = "ca.crt"', "the matching key"),
        ('url = "https://127.0.0.1"\nkey_file = "ca.key"', "without cert_file"),
    ],
)
async def test_unusable_tls_settings_are_named_by_the_node_and_by_check_config(api, pki, tmp_path, settings, says):
    with pytest.raises(ConfigurationError, match=says) as caught:
        await api(settings).__aenter__()
    assert [each.text for each in load(tmp_path / "n1.toml").resources["api"].check({})] == [caught.value.message]


@pytest.mark.parametrize("proxy_tls", [False, True])
async def test_https_goes_through_a_tunnel_that_sees_no_secret(api, pki, proxy_tls):
    async with (
        raw_server(tls=serving(pki, "api.test")) as server,
        forward_proxy(server.port, login=LOGIN, tls=serving(pki) if proxy_tls else None) as proxy,
    ):
        settings = 'url = "https://api.test/v1"\nca_file = "ca.crt"\nforward_proxy_env = "P"\nauthorization_env = "A"'
        async with api(settings, P=proxy.url.replace("//", "//me:hunter%2F2@"), A="Bearer a") as resource:
            assert [(await call(resource)).status.name for _ in range(2)] == ["SUCCEEDED"] * 2
        async with api(settings, P=proxy.url.replace("//", "//me:hunter3@"), A="Bearer a") as resource:
            await not_sent(resource, "refuses the tunnel with HTTP 407", "forward_proxy")
    tunnel = b"CONNECT api.test:443 HTTP/1.1\r\nHost: api.test:443\r\nProxy-Authorization: %b\r\n\r\n" % LOGIN
    assert (proxy.requests[0], len(proxy.requests), len(server.requests)) == (tunnel, 2, 2)
    assert server.requests[0].startswith(b"POST /v1 HTTP/1.1\r\nHost: api.test\r\nAuthorization: Bearer a\r\n")
    assert LOGIN not in server.requests[0]


@pytest.mark.parametrize("proxy_tls", [False, True])
async def test_nothing_is_sent_through_a_tunnel_to_the_wrong_server(api, pki, proxy_tls):
    async with (
        raw_server(tls=serving(pki, "other.test")) as server,
        forward_proxy(server.port, login=LOGIN, tls=serving(pki) if proxy_tls else None) as proxy,
    ):
        settings = 'url = "https://api.test/v1"\nca_file = "ca.crt"\nforward_proxy_env = "P"'
        async with api(settings, P=proxy.url.replace("//", "//me:hunter%2F2@")) as resource:
            await not_sent(resource, "its certificate is not accepted: Hostname mismatch", "")
    assert server.requests == []


async def test_a_forward_proxy_is_used_only_if_it_is_set(api, monkeypatch):
    async with raw_server() as server, forward_proxy(server.port, login=LOGIN) as proxy:
        address = proxy.url.replace("//", "//me:hunter%2F2@")
        for name in ("http_proxy", "HTTP_PROXY", "ALL_PROXY"):
            monkeypatch.setenv(name, address)
        for setting in ("", 'forward_proxy_env = "P"'):
            async with api(f'url = "{server.url}/a"\n{setting}', P=address) as resource:
                assert (await call(resource)).status.name == "SUCCEEDED"
    assert [each.split()[1].decode() for each in proxy.requests] == [f"{server.url}/a"]


@pytest.mark.parametrize(
    ("effect", "sent"), [("", (b'{"id":1}', "application/json", "8")), ('body = ""', (b"", None, None))]
)
async def test_an_effect_sends_the_payload_unless_it_asks_for_no_body(api, scripted, effect, sent):
    async with api(f'url = "{scripted.url}"', f'method = "DELETE"\npath = "/{{id}}"\n{effect}') as resource:
        await call(resource, b'{"id":1}')
    (got,) = scripted.requests
    assert (got.path, got.body, got.headers["Content-Type"], got.headers["Content-Length"]) == ("/1", *sent)


@pytest.mark.parametrize(
    ("status", "query", "outcome"),
    [
        (200, 404, "SUCCEEDED"),
        (409, 200, "FAILED"),
        (429, 200, "RETRY"),
        (503, 404, "UNKNOWN"),
        (303, 404, "UNKNOWN"),
        (503, 200, "SUCCEEDED"),
    ],
)
async def test_a_naked_resource_sends_no_key_and_trusts_only_a_positive_query(api, scripted, status, query, outcome):
    scripted.answer = lambda got: (query if got.method == "GET" else status, {}, b"{}")
    async with api(f'url = "{scripted.url}"\n{NAKED}', 'query = "/{operation_id}"') as resource:
        assert (resource.guarantee, resource.retry_horizon_ns) == ("naked", 0)
        # A key could not hold this id, and would have expired.
        attempt = attempt_of({}, "ü")._replace(age_ns=10**15)
        assert (await resource.execute(token(1), "n1", [attempt]))[0].status.name == outcome
    assert [each.headers["Idempotency-Key"] for each in scripted.requests if each.method == "POST"] == [None]


@pytest.mark.parametrize(
    ("settings", "says"),
    [
        ('guarantee = "naked"', "write allow_duplicates = true"),
        ("allow_duplicates = true", "only for naked"),
        ('guarantee = "fenced"', "keyed"),
        (f"{NAKED}\nproxied = true", "a proxy recognises repeats"),
    ],
)
async def test_a_guarantee_that_does_not_fit_is_refused(api, settings, says):
    with pytest.raises(ConfigurationError) as caught:
        await api(f'url = "http://127.0.0.1"\n{settings}').__aenter__()
    assert says in str(caught.value.as_dict())


def test_the_guarantee_must_be_stated_unless_a_proxy_gives_it(tmp_path):
    file = tmp_path / "n1.toml"
    file.write_text(f'{NODE}url = "http://127.0.0.1"\neffects.pay = {{}}\n')
    with pytest.raises(ConfigurationError) as caught:
        load(file)
    [problem] = caught.value.tried
    assert all(each in problem for each in ('guarantee = "keyed"', 'guarantee = "naked"', "allow_duplicates = true"))
    file.write_text(f"{file.read_text()}proxied = true\n")
    assert load(file).resources["api"].guarantee == "keyed"


@pytest.mark.endure
async def test_a_node_does_not_resend_to_a_naked_webhook(scripted, tmp_path):
    scripted.answer = lambda got: (503 if b"lost" in got.body else 200, {}, b"")
    effect = 'effects.post.content_type = "application/x-www-form-urlencoded"'
    definitions = f'[resources.chat]\nkind = "http"\nurl = "{scripted.url}"\n{NAKED}\n{effect}'
    async with LocalCluster(tmp_path, nodes=["n1"], definitions=definitions) as cluster:
        cluster.start()
        await cluster.ready()
        async with cluster.client() as client:

            async def in_doubt():
                return (await client.get("b")).state == "in-doubt"

            await client.submit(Command("a", "chat", "post", payload={"text": "hello"}))
            await client.submit(Command("b", "chat", "post", payload={"text": "lost"}), wait=Wait.COMMITTED)
            await eventually_async(in_doubt)
    assert [each.body for each in scripted.requests] == [b"text=hello", b"text=lost"]
