"""TLS on the client and peer ports, over real sockets."""

import asyncio
import itertools
import ssl
import time
from contextlib import AsyncExitStack, suppress
from types import SimpleNamespace

import pytest
from structlog.testing import capture_logs

from fencepost import Client, Command, Credentials, HandshakeRefused, TlsFailed
from fencepost.base.principal import Certificate
from fencepost.server.config.certificates import Authority, describe
from fencepost.server.config.cluster_files import replace_files
from fencepost.transport.address import is_loopback, parse_address
from fencepost.transport.http.port import HttpPort
from fencepost.transport.server import HANDSHAKES_MAX
from fencepost.transport.tls.credentials import NodeCredentials
from fencepost.transport.tls.node import NodeTls, never_revoked
from fencepost.transport.tls.server import BURST_S, HANDSHAKE_BYTES_MAX, HandshakeQueue
from fencepost.transport.wire.handshake import hello_of_client

from .certificates import Pki, client_hello
from .peer_world import LIMITS, transport_of, until
from .samples import local_node
from .tls_helpers import TlsNode, greet
from .world import DEADLINE_S, Lines, unused_address

pytestmark = pytest.mark.slow

DAY_S = 86_400


async def connect(stack, address, **options):
    reader, writer = await asyncio.open_connection(*parse_address(address), **options)
    stack.callback(lambda: writer.transport.abort())  # The callback also keeps a reference to the writer.
    return reader, writer


@pytest.fixture
def pki(tmp_path):
    return Pki(tmp_path / "ours")


@pytest.fixture
def foreign(tmp_path):
    return Pki(tmp_path / "foreign")


@pytest.fixture
async def stack():
    async with AsyncExitStack() as stack:
        yield stack


async def peer_port(stack, tls, **options):
    limits = LIMITS._replace(handshake_sweeps=10**6, missed_pings_max=10**6)
    transport = transport_of(local_node("n1"), "127.0.0.1:0", {}, tls=tls, limits=limits, **options)
    await transport.start()
    stack.push_async_callback(transport.close)
    return transport.address


async def test_access_check_gets_the_certificate_or_token_and_large_frames_arrive_whole(pki):
    data = bytes(range(251)) * 4000
    async with TlsNode(pki.node()) as node:
        assert await node.ask(pki.client(role="submit:é [a-c]*%"), data=data) == {"data": data}
        assert await node.ask(Credentials(ca=pki.ca, token="secret\n"), data=data) == {"data": data}
    shown = describe(pki.folder / "shop.crt")
    assert node.seen == [(("shop", shown["serial"], ("submit:é [a-c]*%",), shown["expires_s"]), ""), (None, "secret")]


async def test_each_mistake_of_a_client_is_named(pki, foreign):
    mistakes = {
        "this port requires TLS": None,
        "a client certificate or a token is required": Credentials(ca=pki.ca),
        "node's certificate is not signed by a trusted": pki.client("a", ca=foreign.ca),
        "rejected our certificate: it is not signed by a trusted": foreign.client(ca=pki.ca),
        "rejected our certificate: it has expired": pki.client("b", days=-1),
    }
    async with TlsNode(pki.node()) as node:
        for cause, credentials in mistakes.items():
            with pytest.raises(HandshakeRefused, match=cause) as raised:
                await node.ask(credentials)
            assert raised.value.exit_code == 9
    assert node.calls == []


async def test_a_token_goes_to_no_server_that_fails_verification(pki):
    wrong_host = NodeTls("n1", pki.issue("n1", host="elsewhere.invalid"), revoked=never_revoked)
    for tls, cause in ((wrong_host, "not valid for this host"), (None, "does not use TLS")):
        async with TlsNode(tls) as node:
            with pytest.raises(TlsFailed, match=cause):
                await node.ask(Credentials(ca=pki.ca, token="secret", insecure=True))
        assert node.seen == []


async def test_a_node_that_is_down_does_not_hide_the_refusal_of_another(pki):
    async with TlsNode(pki.node()) as node, Client([node.address, unused_address()]) as client:
        with pytest.raises(TlsFailed):
            await client.call("echo", {})
        with pytest.raises(TlsFailed):
            await client.submit(Command("a", "ledger", "credit", "", b"{}"), timeout_s=0.01)


def test_a_replaced_token_file_is_used_for_the_next_connection(tmp_path):
    (file := tmp_path / "token").write_text("january")
    credentials, sent = Credentials(token_file=file), []
    for text in ("", "february\n"):
        file.write_text(text)
        sent.append(credentials._introduce(hello_of_client(), "127.0.0.1:1", encrypted=False).token)
    assert sent == ["january", "february"]


def test_a_token_is_sent_in_clear_only_on_loopback_or_with_consent():
    def hello(address, **options):
        return Credentials(token="secret", **options)._introduce(hello_of_client(), address, encrypted=False)

    with pytest.raises(TlsFailed, match="was not sent"):
        hello("192.0.2.1:1")
    assert hello("192.0.2.1:1", insecure=True).token == hello("[::1]:1").token == "secret"
    assert "secret" not in repr(hello("127.0.0.1:1"))
    assert not any(map(is_loopback, ["0.0.0.0:1", "[::]:1", "127.0.0.1.invalid:1", "localhost.invalid:1"]))


async def test_a_client_at_the_peer_port_is_sent_to_the_client_port_and_not_advised_a_role(pki, stack):
    lines = Lines()
    address = await peer_port(stack, pki.node(), log=lines)
    callers = {"127.0.0.1:7101": pki.client(), "its client port": Credentials(ca=pki.ca, token="secret")}
    for where, credentials in callers.items():
        with pytest.raises(HandshakeRefused, match="but a client connected; its client port is 7101") as raised:
            await greet(address, credentials)
        assert raised.value.next_step == f"clients connect to {where}"
    assert lines.names() == ["peer_refused"]
    assert "role" not in repr(lines.events)


@pytest.mark.parametrize("as_node", ["", "n2"])
@pytest.mark.parametrize("encrypted", [False, True])
async def test_a_client_or_peer_at_the_http_port_is_told_so(pki, stack, as_node, encrypted):
    port = HttpPort("127.0.0.1:0", None, public=True, tls=pki.node() if encrypted else None)
    await port.start()
    stack.push_async_callback(port.close)
    with pytest.raises(HandshakeRefused, match="this is an HTTP port"):
        await greet(port.address, pki.client() if encrypted else Credentials(), as_node)


async def test_a_peer_needs_the_certificate_of_its_node_id(pki, stack):
    address = await peer_port(stack, pki.node())
    impostors = {
        "requires TLS": Credentials(),
        "must present a certificate": Credentials(ca=pki.ca, token="secret"),
        "lacks the role peer": pki.client("n2", "operate"),
        "belongs to node 'n3', not to 'n2'": pki.client("n3", "peer"),
    }
    for cause, credentials in impostors.items():
        with pytest.raises(TlsFailed, match=cause):
            await greet(address, credentials, "n2")
    n2 = pki.node("n2")
    with pytest.raises(TlsFailed, match="belongs to node 'n1', not to 'n3'"):
        await greet(address, NodeCredentials(n2, "n3"), "n2")
    (await greet(address, NodeCredentials(n2, "n1"), "n2")).abort("done")


async def test_a_revoked_peer_is_disconnected_and_refused(pki, stack):
    revoked = set()
    tls, n2 = pki.node(revoked=lambda certificate: certificate.name in revoked), pki.client("n2", "peer")
    address = await peer_port(stack, tls)
    link = await greet(address, n2, "n2")
    revoked.add("n2")
    tls.recheck()
    await until(link.over.done, "disconnected")
    with pytest.raises(TlsFailed, match="revoked"):
        await greet(address, n2, "n2")


async def test_a_node_falls_back_to_plain_only_while_migrating_and_never_for_a_bad_certificate(pki, foreign, stack):
    plain, untrusted = await peer_port(stack, None), await peer_port(stack, foreign.node(allow_plain=True))
    tls = pki.node("n2")
    with pytest.raises(TlsFailed, match="does not use TLS"):
        await greet(plain, NodeCredentials(tls, "n1"), "n2")
    tls.allow_plain = True
    (await greet(plain, NodeCredentials(tls, "n1"), "n2")).abort("done")
    with pytest.raises(TlsFailed, match="does not use TLS"):  # Only TLS can prove a forwarded identity.
        await greet(plain, NodeCredentials(tls, "n1", on_behalf_of=Certificate("shop", "01", ("read",), 0)), "n2")
    with pytest.raises(TlsFailed, match="not signed by a trusted"):
        await greet(untrusted, NodeCredentials(tls, "n1"), "n2")


def test_a_node_does_not_start_with_unusable_certificate_files(pki, foreign):
    good = pki.issue("n1")
    unusable = {
        "cannot read the authority file": good._replace(ca=pki.folder / "missing"),
        "certificate file .* holds no usable": good._replace(cert=good.key),
        "key values mismatch": good._replace(key=pki.folder / "ca.key"),
        "not signed by a trusted": good._replace(ca=foreign.ca),
        "has expired": foreign.issue("n1", days=-1),
        "not valid for this use": pki.issue("shop", "read"),
        "belongs to node 'n2'": pki.issue("n2"),
    }
    for cause, files in unusable.items():
        with pytest.raises(TlsFailed, match=cause):
            NodeTls("n1", files, revoked=never_revoked)


async def test_half_replaced_files_leave_the_previous_certificate_in_use(pki):
    tls = pki.node()
    before = tls.status().serial
    cert, key = Authority.open(pki.folder).issue("n1", ["peer"], ["127.0.0.1"]).items()
    replace_files(dict([cert]))
    await tls.reload()
    assert tls.status().serial == before
    assert "mismatch" in tls.status().warnings[0]
    replace_files(dict([key]))
    await tls.reload()
    assert (tls.status().serial, tls.status().warnings) == (describe(cert[0])["serial"], [])


async def test_two_authorities_are_trusted_until_the_old_one_is_removed(pki):
    tls, old = pki.node(), pki.client("old")
    async with TlsNode(tls) as node:
        link = await greet(node.address, old)
        replace_files(Authority.create(pki.folder).files(keep_trusted=True))
        pki.issue("n1")
        await tls.reload()
        new = pki.client("new")
        assert await node.ask(old) == await node.ask(new) == {}
        assert not link.closed
        replace_files(Authority.open(pki.folder).files())
        await tls.reload()
        await until(link.over.done, "disconnected")
        assert await node.ask(new) == {}
        with pytest.raises(TlsFailed, match="rejected our certificate"):
            await node.ask(old)


async def test_expiry_warns_thirty_days_ahead_and_ends_connections(pki):
    day = 334
    tls = pki.node(now_s=lambda: time.time() + day * DAY_S)
    assert tls.status().warnings == []
    async with TlsNode(tls) as node:
        link = await greet(node.address, pki.client(days=335))
        day = 336
        assert tls.status().warnings == ["its certificate expires in 29.0 days; fencepost cert renew n1"]
        tls.recheck()
        await until(link.over.done, "disconnected")
    day = 3640
    assert "authority" in tls.status().warnings[1]


async def test_strict_verification_passes_and_tls_1_2_needs_the_setting(pki, stack):
    context = ssl.create_default_context(cafile=pki.ca)
    context.verify_flags |= ssl.VERIFY_X509_STRICT
    context.maximum_version = ssl.TLSVersion.TLSv1_2
    async with TlsNode(pki.node()) as default, TlsNode(pki.node(min_version="1.2")) as lenient:
        await connect(stack, lenient.address, ssl=context, server_hostname="localhost")
        with pytest.raises(ssl.SSLError, match="PROTOCOL_VERSION"):
            await connect(stack, default.address, ssl=context)


async def test_an_endless_handshake_is_cut_off(pki, stack):
    message = b"\x01\x01\xff\xff" + bytes(HANDSHAKE_BYTES_MAX + 4092)
    async with TlsNode(pki.node()) as node:
        reader, writer = await connect(stack, node.address)
        writer.write(b"".join(b"\x16\x03\x01\x10\x00" + message[at : at + 4096] for at in range(0, len(message), 4096)))
        with suppress(ConnectionError):
            assert await asyncio.wait_for(reader.read(), DEADLINE_S) == b""


async def test_silent_connections_are_evicted_before_an_older_one_whose_handshake_has_begun(pki, stack):
    async with TlsNode(pki.node()) as node:
        reader, writer = await connect(stack, node.address)
        writer.write(client_hello(pki.ca))
        await reader.read(1)
        (begun,) = node.listener.connections
        silent = [await connect(stack, node.address) for _ in range(HANDSHAKES_MAX)]
        assert b"handshakes at a time" in await asyncio.wait_for(silent[0][0].read(), DEADLINE_S)
        assert not begun.closed
        assert await node.ask(pki.client()) == {}


async def test_handshakes_alternate_between_hosts_and_only_unknown_clients_are_throttled():
    queue, served = HandshakeQueue(cpu_s=itertools.count(0, 1000 * BURST_S).__next__), []
    for host, known in (("a", True), ("a", False), ("a", False), ("b", True)):
        queue.add(SimpleNamespace(host=host, known=known, steps=0, cost_s=0, step=lambda at=host: served.append(at)))
    await until(lambda: len(served) >= 3, "three steps")
    for _ in range(20):
        await asyncio.sleep(0)
    assert served == ["a", "b", "a"]


async def test_a_node_logs_that_the_certificate_of_a_connected_client_expires(tmp_path):
    pki = Pki(tmp_path)
    tls = pki.node()
    async with TlsNode(tls) as node:
        connection = await greet(node.address, pki.client(days=9))
        with capture_logs() as logs:
            tls.log_warnings()
        connection.abort("done")
    assert [each["reason"] for each in logs] == ["the certificate of 'shop' expires in 9.0 days; renew it"]


@pytest.mark.parametrize(
    ("loaded_days_before", "days_before", "overdue"),
    [(90, 8, False), (90, 6, True), (1, 0.3, False), (1, 0.1, True), (-1, -1, True)],
)
def test_a_renewal_is_overdue_in_the_last_week_or_near_the_end_of_a_short_life(
    pki, loaded_days_before, days_before, overdue
):
    first = pki.node().status()
    expires_s = min(first.expires_s, first.authority_expires_s)
    now_s = expires_s - loaded_days_before * DAY_S
    tls = pki.node(now_s=lambda: now_s)
    now_s = expires_s - days_before * DAY_S
    assert tls.status().expires_soon is overdue
