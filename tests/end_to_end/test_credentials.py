"""Tokens, roles and revocation on real nodes with TLS."""

import asyncio
import shutil

import pytest

from fencepost.base.errors import OutcomeUnknown
from fencepost.base.principal import PermissionDenied, Unauthenticated, token_hash
from fencepost.outbox.requests import Wait
from fencepost.raft.core.level import SUPPORTED_LEVEL
from fencepost.transport.tls.credentials import Credentials

from ..waiting import eventually_async
from .support import command, credit, steady

pytestmark = pytest.mark.endure


async def refused_by_every_node(cluster, client):
    await cluster.caught_up((await cluster.leader())["commit_index"], *cluster.running())
    for node in cluster.running():
        with pytest.raises(Unauthenticated, match="revoked"):
            await client.call("status", {"probe": True}, endpoint=cluster.endpoints[node])


async def test_credentials_survive_restore_and_recovery_and_secrets_never_leak(make_cluster, monkeypatch):
    cluster = make_cluster(**steady(), tls=True, environment={"FENCEPOST_NODE_LOG_LEVEL": "debug"})
    monkeypatch.chdir(cluster.folder)
    cluster.start()
    await cluster.ready()
    await cluster.stop("n3")
    token = (await command(cluster, "token create shop --role submit:led*")).strip()
    shop = Credentials(ca=cluster.folder / "tls/ca.crt", token=token)
    stolen = cluster.issue("laptop", "read", "submit")
    cluster.start("n3")

    token_file = cluster.folder.parent / "token"
    token_file.write_text(token)
    printed = [await command(cluster, f"status -v --token-file {token_file}", 9)]
    assert "needs the right 'read'" in printed[0]
    printed += [await command(cluster, f"token revoke {token}", 2), await command(cluster, "token list -o json")]
    printed.append(str(await cluster.statuses()))
    assert token_hash(token) not in str(printed)

    async with cluster.client(credentials=stolen) as client:
        unfinished = credit("waits", effect="undefined")
        waiting = asyncio.create_task(client.submit(unfinished, timeout_s=3600))
        await client.submit(unfinished, wait=Wait.COMMITTED)
        await command(cluster, "cert revoke laptop")
        with pytest.raises(OutcomeUnknown):
            await asyncio.wait_for(waiting, 60)
        await refused_by_every_node(cluster, client)

    await command(cluster, "cert revoke tls/n3.crt")

    async def n3_is_cut_off():
        return not (await cluster.leader(besides=["n3"]))["peers"]["n3"]["connected"]

    await eventually_async(n3_is_cut_off, within_s=30, what="the end of the link to n3")
    await command(cluster, "snapshot save backup")

    async def check_access(operation_id):
        cluster.start("n1")
        assert (await cluster.release())["feature_level"] == SUPPORTED_LEVEL
        async with cluster.client(credentials=shop) as client:
            assert (await client.submit(credit(operation_id))).state == "succeeded"
            with pytest.raises(PermissionDenied, match="submit:mail"):
                await client.submit(credit("other")._replace(resource="mail"))
        async with cluster.client(credentials=stolen) as client:
            await refused_by_every_node(cluster, client)
        await cluster.stop()

    await cluster.stop()
    await command(cluster, "cluster recover --unsafe --data-dir n1 --yes")
    await check_access("recovered")
    shutil.move(cluster.data_path("n1"), cluster.folder / "n1.old")
    await command(cluster, f"snapshot restore backup n1 --node n1 --nodes n1={cluster.peers['n1']} --incarnation 3")
    await check_access("restored")

    lines = [line for line in cluster.log_lines("n1") if line.get("principal") == "token shop"]
    assert {name for line in lines for name in line.get("ids", ())} == {"recovered", "restored"}
    secrets = [token[-64:].encode(), bytes.fromhex(token[-64:])]
    secrets += [path.read_bytes().splitlines()[2] for path in cluster.folder.glob("tls/*.key")]
    assert not any(secret in str(printed).encode() for secret in secrets)
    for path in cluster.folder.rglob("*"):
        if path.is_file() and path.suffix != ".key":
            contents = path.read_bytes()
            assert not any(secret in contents for secret in secrets), path
