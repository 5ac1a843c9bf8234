"""A private CA and a client certificate for S3, Redis, NATS and the proxy. See also http/test_settings.py."""

import ssl

import pytest

from fencepost import Command, ConfigurationError, ResourceUnavailable
from fencepost.jepsen.rigs.nodes import LocalCluster
from fencepost.jepsen.rigs.servers import Server
from fencepost.resources.nats.settings import Settings as NatsSettings
from fencepost.resources.redis.settings import Settings as RedisSettings
from fencepost.resources.s3.settings import Settings as S3Settings
from fencepost.testing.cluster.local import free_port, node_command

from ..servers.nats import NatsServer
from ..servers.raw import raw_server
from ..servers.redis import RedisServer
from ..transport.certificates import Pki
from .closing import closing
from .ledgers import ledger_of
from .subjects import token

pytestmark = [pytest.mark.slow, pytest.mark.servers]


@pytest.fixture
def files(tmp_path):
    """One certificate serves as both the server's and the client's."""
    return Pki(tmp_path).issue("both")


def settings_of(files):
    return {"ca_file": files.ca, "cert_file": files.cert, "key_file": files.key}


def strict_server(files, **options):
    context = files.context(server=True)
    context.verify_mode = ssl.CERT_REQUIRED
    return raw_server(tls=context, **options)


async def claim(settings):
    async with closing(settings.make("cluster", {})) as resource:
        await resource.claim(token(1), "n1")


async def test_s3_connects_with_a_private_ca_and_a_client_certificate(files):
    keys = {"AWS_ACCESS_KEY_ID": "a", "AWS_SECRET_ACCESS_KEY": "b"}
    async with strict_server(files, answer=b"HTTP/1.1 404 None\r\nContent-Length: 0\r\n\r\n") as server:
        settings = S3Settings(name="r", bucket="b", endpoint=server.url, **settings_of(files))
        assert (await ledger_of(settings, keys)).fences == []
    assert len(server.requests) == 1


async def test_redis_connects_with_a_private_ca_and_a_client_certificate(files, tmp_path):
    server, port = RedisServer(tmp_path), free_port()
    paths = {"tls_ca_cert_file": files.ca, "tls_cert_file": files.cert, "tls_key_file": files.key}
    await server.start(tls_port=str(port), **{name: str(path) for name, path in paths.items()})
    try:
        with pytest.raises(ResourceUnavailable, match="certificate verify failed"):
            await claim(RedisSettings(name="r", url=f"rediss://127.0.0.1:{port}"))
        with pytest.raises(ConfigurationError, match="does not use TLS"):
            await claim(RedisSettings(name="r", url=server.url, **settings_of(files)))
        settings = RedisSettings(name="r", url=f"valkeys://127.0.0.1:{port}", **settings_of(files))
        await claim(settings)
        assert [each.holder for each in (await ledger_of(settings, {})).fences] == ["n1"]
    finally:
        server.end()


async def test_nats_connects_with_a_private_ca_and_a_client_certificate(files, tmp_path):
    class Secure(NatsServer):
        def command(self):
            options = [f"--tlscacert={files.ca}", f"--tlscert={files.cert}", f"--tlskey={files.key}"]
            return [*super().command(), "--tlsverify", *options]

    pytest.importorskip("nats")
    async with Secure(tmp_path) as server:
        url = f"nats://127.0.0.1:{server.port}"
        with pytest.raises(ResourceUnavailable, match="certificate verify failed"):
            await claim(NatsSettings(name="r", url=url, stream="S"))
        # This error comes from the server, so TLS worked.
        with pytest.raises(ResourceUnavailable, match="stream not found"):
            await claim(NatsSettings(name="r", url=url, stream="S", **settings_of(files)))


@pytest.mark.endure
async def test_a_node_calls_an_api_directly_and_through_the_proxy(files, tmp_path):
    class Proxy(Server):
        def command(self):
            keys = f'listen = "127.0.0.1:{self.port}"\nupstream = "{api.url}"\nfence = "f.db"\ncluster = "shop"\n{tls}'
            (tmp_path / "proxy.toml").write_text(f"[proxy]\n{keys}")
            return [*node_command(), "proxy", "--config", str(tmp_path / "proxy.toml")]

    tls = "".join(f'{key} = "{path}"\n' for key, path in settings_of(files).items())
    async with strict_server(files) as api, Proxy(tmp_path) as proxy:
        definitions = f"""[resources.direct]
kind = "http"
guarantee = "keyed"
url = "{api.url}/hook?sig=1"
effects.post.headers.Order = "{{n}}"
{tls}
[resources.proxied]
kind = "http"
url = "http://127.0.0.1:{proxy.port}/hook?sig=1"
proxied = true
effects.post.headers.Order = "{{n}}"
"""
        folder = tmp_path / "cluster"
        async with LocalCluster(folder, nodes=["n1"], cluster_id="shop", definitions=definitions) as cluster:
            cluster.start()
            await cluster.ready(within_s=90)
            async with cluster.client(timeout_s=90) as client:
                for name in ("direct", "proxied"):
                    assert (await client.submit(Command(name, name, "post", "", {"n": 7}))).state == "succeeded"
    assert [(each.split()[1], b"\r\norder: 7\r\n" in each.lower()) for each in api.requests] == [
        (b"/hook?sig=1", True)
    ] * 2
