"""An embedded node with the certificates of ``cert init``, whose commands are chosen by prefix, by file and by list."""

import asyncio
import json
import os
import shlex
import ssl
import subprocess
import tempfile
import urllib.request
from pathlib import Path

from fencepost import (
    Client,
    Command,
    Credentials,
    EffectContext,
    Node,
    NodeSettings,
    Outbox,
    Retry,
    Retryable,
    TlsSettings,
)

FP = shlex.split(os.environ.get("FP") or "fencepost")
PEER, CLIENT, HTTP = "127.0.0.1:26501", "127.0.0.1:26601", "127.0.0.1:26701"
ADMIN = {"ca": "tls/ca.crt", "cert": "tls/admin.crt", "key": "tls/admin.key"}
ACCESS = f"--endpoints {CLIENT} " + " ".join(f"--{name} {file}" for name, file in ADMIN.items())


def equal(found, wanted):
    assert found == wanted, f"{found!r}, not {wanted!r}"


async def fp(line):
    words = [*FP, *line.split(), "-o", "json"]
    done = await asyncio.to_thread(subprocess.run, words, stdin=subprocess.DEVNULL, capture_output=True, timeout=180)
    assert done.returncode == 0, f"fencepost {line}: exit code {done.returncode}"
    with Path(os.environ.get("COMPAT_SAID") or os.devnull).open("ab") as said:
        said.write(done.stdout)
    return json.loads(done.stdout)


async def http(path, body=None):
    context = ssl.create_default_context(cafile=ADMIN["ca"])
    context.load_cert_chain(ADMIN["cert"], ADMIN["key"])
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}), urllib.request.HTTPSHandler(context=context))
    data = None if body is None else json.dumps(body).encode()
    request = urllib.request.Request(f"https://{HTTP}/v1{path}", data, {"Content-Type": "application/json"})
    with await asyncio.to_thread(opener.open, request, timeout=60) as answer:
        return json.load(answer)


def pay(context: EffectContext, row: dict) -> int:
    if row["cents"] < 0:
        raise Retryable("the bank is closed")
    return row["cents"]


async def use(client):
    async def submit(identity, cents, wait):
        command = Command(identity, "bank", "pay", payload=json.dumps({"cents": cents}).encode())
        return await client.submit(command, wait=wait)

    async def states(prefix):
        return [each.state async for each in client.commands(prefix=prefix)]

    equal((await submit("paid", 5, "done")).result, b"5")
    for identity in ("dead-1", "dead-2"):
        equal((await submit(identity, -1, "done")).state, "dead")
    await client.pause("bank")
    for request, identity, state in (("redrive", "dead-1", "committed"), ("discard", "dead-2", "failed")):
        equal(len((await http(f"/selection/{request}", {"ids": [identity], "note": "checked"}))["decisions"]), 1)
        equal(await states(identity), [state])

    indexes = [(await submit(f"listed-{number}", 1, "committed")).index for number in range(3)]
    incarnation = (await client.status()).incarnation
    await http("/selection/begin-cancel", {"incarnation": incarnation, "indexes": indexes[:2]})
    answer = await http("/selection/cancel", {"ids": ["listed-0", "listed-1", "unknown"]})
    equal((len(answer["decisions"]), len(answer["errors"])), (2, 1))
    equal(await states("listed-"), ["cancelled", "cancelled", "committed"])
    equal(len((await http("/commands?prefix=listed-"))["commands"]), 3)

    Path("rows.csv").write_text("id,cents\nrow-1,1\nrow-2,2\n")
    await fp(f"submit bank pay --bulk @rows.csv --column cents=number --wait committed {ACCESS}")
    await submit("row-of-another-file", 3, "committed")
    await fp(f"command cancel --resource bank --effect pay --bulk @rows.csv --column cents=number --yes {ACCESS}")
    listed = await fp(f"command list --prefix row- {ACCESS}")
    equal([each["state"] for each in listed["items"]], ["cancelled", "cancelled", "committed"])


async def main():
    await fp(f"cert init --nodes n1={PEER} --dir tls")
    outbox = Outbox()
    outbox.handlers("bank", guarantee="keyed", retry=Retry(max_attempts=1))
    outbox.effect(resource="bank")(pay)
    tls = TlsSettings(ca="tls/ca.crt", cert="tls/n1.crt", key="tls/n1.key")
    place = {"node_id": "n1", "data_dir": "n1", "peer": PEER, "client": CLIENT, "http": HTTP}
    async with (
        Node(NodeSettings(cluster_id="bank", **place, tls=tls), outbox=outbox),
        Client([CLIENT], credentials=Credentials(**ADMIN), timeout_s=90) as client,
    ):
        await use(client)


with tempfile.TemporaryDirectory() as folder:
    os.chdir(folder)
    try:
        asyncio.run(main())
    except Exception as error:
        print(f"{type(error).__name__}: {error}".splitlines()[0])
        raise SystemExit(1) from error
    finally:
        os.chdir("..")
