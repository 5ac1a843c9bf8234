"""The HTTP client against nginx and gunicorn."""

import asyncio
import json
import sys

import pytest

from fencepost.resources.common.http import pool as http_pool
from fencepost.resources.common.http.request import NoAnswer

from ...application.worker.processes import WorkerProcess
from ...servers.nginx import nginx
from .callers import api, call, client_of, not_sent, pki

__all__ = ["api", "nginx", "pki"]
pytestmark = [pytest.mark.slow, pytest.mark.servers]

APP = """
def app(environ, start_response):
    body = environ["wsgi.input"].read()
    start_response("200 OK", [("X-Port", environ["REMOTE_PORT"])])
    return [body[:1], body[1:]]
"""


async def test_connections_expire_before_gunicorns(tmp_path):
    (tmp_path / "site_app.py").write_text(APP)
    words = "-m gunicorn --threads=4 -b 127.0.0.1:%d site_app:app"
    server = WorkerProcess(tmp_path, lambda port: [sys.executable, *(words % port).split()], HOME=str(tmp_path))
    async with server, client_of(server.url, body_bytes_max=1 << 20) as send:
        bodies = [b"%d" % number * 50_000 for number in range(40)]
        replies = await asyncio.gather(*(send(content=each) for each in bodies))
        assert [each.body for each in replies] == bodies
        ports = {each.headers["X-Port"] for each in replies}
        assert len(ports) < len(replies)
        await asyncio.sleep(1.5)  # Gunicorn closes idle connections after 2 s, and announces nothing.
        assert (await send()).headers["X-Port"] not in ports


async def test_nginx_may_end_connections_and_refuse_or_drop_requests(nginx):
    await nginx.serve(
        f"""server {{
            listen 127.0.0.1:{nginx.port};
            keepalive_requests 3;
            client_max_body_size 1k;
            location / {{ return 200 $connection; }}
            location /drop {{ return 444; }}
        }}"""
    )
    url = f"http://127.0.0.1:{nginx.port}"
    async with client_of(url, body_bytes_max=1000) as send, client_of(f"{url}/drop") as send_dropped:
        connections = [(await send(content=b"{}")).body for _ in range(30)]
        assert 10 <= len(set(connections)) < 30
        assert [(await send(content=b"x" * size)).status for size in (100_000, 1)] == [413, 200]
        with pytest.raises(NoAnswer):
            await send_dropped()


async def test_commands_wait_while_nginx_rejects_the_client_certificate(api, pki, nginx, monkeypatch):
    monkeypatch.setattr(http_pool, "CERTIFICATES_KEPT_S", 0)
    pki.issue("api")
    pki.issue("shop", "submit", days=-0.0001)
    await nginx.serve(
        f"""server {{
            listen 127.0.0.1:{nginx.port} ssl;
            ssl_certificate api.crt;
            ssl_certificate_key api.key;
            ssl_client_certificate ca.crt;
            ssl_verify_client on;
            location / {{ return 200 $ssl_client_s_dn; }}
            location /bad {{ return 400; }}
        }}"""
    )
    without = f'url = "https://127.0.0.1:{nginx.port}"\nca_file = "ca.crt"'
    async with api(without) as resource:
        await not_sent(resource, "rejects the client certificate", "cert_file")
    async with api(f'{without}\ncert_file = "shop.crt"\nkey_file = "shop.key"', 'path = "/{path}"') as resource:
        await not_sent(resource, "rejects the client certificate", "cert_file", {"path": "good"})
        pki.issue("shop", "submit")
        assert "CN=shop" in json.loads((await call(resource, {"path": "good"})).result)["body"]
        assert (await call(resource, {"path": "bad"})).status.name == "FAILED"
