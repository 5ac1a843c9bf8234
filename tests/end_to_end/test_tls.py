"""TLS on clusters of real processes."""

import asyncio
import itertools
import re
from contextlib import suppress

import pytest

from fencepost import Client, Credentials, HandshakeRefused, SyncClient
from fencepost.raft.core.messages import AppendEntries
from fencepost.server.config.certificates import describe
from fencepost.server.config.cluster_files import client_address, tls_table
from fencepost.transport.address import parse_address
from fencepost.transport.tls.contexts import Files
from fencepost.transport.wire.codec import encode_hello, encode_message
from fencepost.transport.wire.handshake import LocalNode, hello_to_peer

from ..cli.running import run
from ..transport.certificates import Pki, client_hello
from ..waiting import eventually_async
from .support import LEDGER, Load, audit, command, credit, endless, endpoints, on_every_node, steady

pytestmark = pytest.mark.endure


def connected(status):
    return all(peer["connected"] for peer in status["peers"].values())


async def send(address, data, context=None):
    with suppress(OSError):
        reader, writer = await asyncio.open_connection(*parse_address(address), ssl=context)
        try:
            writer.write(data)
            return await reader.read(1 << 16)
        finally:
            writer.transport.abort()
    return b""


async def test_caller_without_credentials_cannot_read_submit_or_cause_an_election(make_cluster, tmp_path):
    cluster = make_cluster(tls=True, definitions='[raft]\nelection_timeout = "2s"\n' + LEDGER)
    cluster.start()
    before = await cluster.ready()
    leader, ca = before["node_id"], cluster.credentials.ca
    foreign = Pki(tmp_path / "foreign").client("n9", "peer", ca=ca)
    for credentials in (None, Credentials(ca=ca), Credentials(ca=ca, token="fpt_admin_00"), foreign):
        async with Client([cluster.endpoints[leader]], credentials=credentials, connect_timeout_s=30) as client:
            for request in (client.call("status", {}), client.submit(credit("stranger")), client.propose(b"x")):
                with pytest.raises(HandshakeRefused):
                    await request
    (tmp_path / "plain.toml").write_text("")
    for line in ("status", "check live", "check ready", "wait --for leader", "member list", "cluster events",
                 "submit ledger credit {}", "command list", "log tail", "resource list", "cluster step-down",
                 f"snapshot save {tmp_path}/saved"):  # fmt: skip
        arguments = (*line.split(), "--endpoints", endpoints(cluster), "--context", str(tmp_path / "plain.toml"))
        result = await asyncio.to_thread(run, *arguments)
        assert (line, result.exit_code, "requires TLS" in result.stderr) == (line, 9, True)

    hello = hello_to_peer(LocalNode(cluster.cluster_id, 1, "n9", "instance", "", has_machine=False), leader)
    higher_term = encode_hello(hello) + encode_message(AppendEntries(1000, 0, 0, 0, 0, []))
    anonymous, untrusted, admin, peer = (
        Files(ca, each.cert, each.key).context(server=False)
        for each in (Credentials(), foreign, cluster.credentials, cluster.issue("n9", "peer"))
    )
    inputs = [(higher_term, context) for context in (None, anonymous, untrusted, admin)]
    inputs += [(data, None) for data in (b"", b"\x16", b"\xff" * 9999, client_hello(ca))]
    attempts = list(itertools.product((cluster.peers[leader], cluster.endpoints[leader]), inputs))
    async with cluster.client() as client, Load(client, endless()) as load:
        await load.answered(1)
        replies = [await send(address, *each) for address, each in attempts if each[0] == higher_term]
        replies += await asyncio.gather(*(send(address, *each) for address, each in attempts * 40))
        await load.answered(len(load.answers) + 10)
    assert not load.errors
    assert not any(cluster.cluster_id.encode() in reply for reply in replies)
    assert (await cluster.leader())["term"] == before["term"]

    # The same message does depose the leader if it is sent with a node's certificate.
    await send(cluster.peers[leader], higher_term, peer)

    async def deposed():
        return (status := await cluster.status(leader)) and status["term"] >= 1000

    await eventually_async(deposed, within_s=30, what="the higher term")


async def test_a_cluster_moves_to_tls_node_by_node_under_load(make_cluster):
    cluster = make_cluster()
    cluster.start()
    pki = Pki(cluster.folder / "tls")
    plain = {node: (cluster.folder / f"{node}.toml").read_text() for node in cluster.nodes}
    acknowledged = []
    for allow_plain, credentials in ((True, None), (False, pki.client())):
        async with cluster.client(credentials=credentials) as client, Load(client, endless(f"{allow_plain}")) as load:
            await load.answered(10)
            for node in cluster.nodes:
                pki.issue(node)
                await cluster.stop(node)
                (cluster.folder / f"{node}.toml").write_text(plain[node] + tls_table(node, allow_plain=allow_plain))
                cluster.start(node)
                await load.answered(len(load.answers) + 20)
                await on_every_node(cluster, connected)
        assert not load.errors
        acknowledged += load.answers
        await cluster.use(pki.client("admin", "operate"))
        await on_every_node(cluster, lambda status: status["tls"]["plain_connections"] == 0)
    assert "requires TLS" in await command(cluster, "status", code=9)
    await cluster.stop()
    assert audit(cluster, acknowledged).problems == []


async def test_tls_cluster_adds_a_node_replaces_its_ca_and_is_restored(make_cluster):
    cluster = make_cluster(**steady(), tls=True, nodes=["n1"])
    folder, address = cluster.folder, cluster.prepare("n2")
    cluster.start("n1")
    await cluster.ready()
    for name in ("n2.toml", "tls/n2.crt", "tls/n2.key"):
        (folder / name).unlink()
    await command(cluster, f"member config n2 {address} --like {folder}/n1.toml --out {folder}/n2.toml")
    web = f'[node]\nhttp = "{client_address(cluster.peers["n1"], 200)}"'
    (folder / "web.toml").write_text((folder / "n1.toml").read_text().replace("[node]", web))
    await command(cluster, f"member config n2 127.0.0.1:1 --like {folder}/web.toml --out {folder}/unused.toml")
    assert 'http = "127.0.0.1:201"' in (folder / "unused.toml").read_text()
    cluster.start("n2")
    await command(cluster, f"member add n2 {address}")

    async with cluster.client() as client, Load(client, endless()) as load:
        await command(cluster, "cert renew ca")
        await on_every_node(cluster, lambda status: len(status["tls"]["authorities"]) == 2)
        await command(cluster, "cert renew n1 n2 admin --days 20")
        serials = [describe(folder / f"tls/{node}.crt")["serial"] for node in cluster.nodes]
        await on_every_node(cluster, lambda status: status["tls"]["serial"] in serials)
        await command(cluster, "cert renew ca --finish")
        await on_every_node(cluster, lambda status: len(status["tls"]["authorities"]) == 1)
        await load.answered(len(load.answers) + 20)
    assert not load.errors
    shown = await command(cluster, "status")
    assert "TLS: required" in shown
    assert "n2: its certificate expires in 20.0 days" in shown
    assert "this client: its certificate expires in 20.0 days" in shown

    await command(cluster, f"snapshot save {folder}/saved")
    await cluster.stop()
    (folder / "n1").rename(folder / "lost")
    await command(cluster, f"snapshot restore {folder}/saved {folder}/n1 --node n1 --nodes n1={cluster.peers['n1']}")
    await command(cluster, f"cluster recover --unsafe --data-dir {folder}/n2 --yes")
    for node in cluster.nodes:
        cluster.start(node)
        with SyncClient([cluster.endpoints[node]], credentials=cluster.credentials) as blocking:
            assert blocking.submit(next(endless())).replayed
        cluster.kill(node)


@pytest.mark.parametrize("is_lost", [False, True])
async def test_member_remove_prints_the_command_that_ends_the_rights_of_the_node(make_cluster, is_lost):
    cluster = make_cluster(**steady(), tls=True)
    cluster.start()
    await cluster.all_ready()
    leader = (await cluster.leader())["node_id"]
    removed = next(node for node in cluster.nodes if node != leader)
    if is_lost:
        await cluster.stop(removed)
    files = cluster.folder / "tls" / removed
    as_removed = f"member list --cert {files}.crt --key {files}.key --endpoints {cluster.endpoints[leader]}"

    assert "keeps all its rights" in await command(cluster, f"member remove {removed} --dry-run")
    said = await command(cluster, f"member remove {removed} --yes")
    remedy = re.search("until you run:  fencepost (cert revoke .+)", said)[1]
    assert remedy.split()[2] == (removed if is_lost else f"0x{describe(files.with_suffix('.crt'))['serial']}")
    await command(cluster, as_removed)
    await command(cluster, remedy)
    assert "revoked" in await command(cluster, as_removed, code=9)
    await command(cluster, 'submit ledger credit {"cents":1}')
