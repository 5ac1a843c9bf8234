"""Every kind of server, started as the manual does, lets no stranger in at any port."""

import asyncio
import re
import sys
from collections import Counter

import pytest

from fencepost.testing.cluster.local import node_command
from fencepost.transport.wire.codec import Hello, encode_hello
from fencepost.transport.wire.handshake import CLIENT_VERSION, PEER_VERSION

from ..own_network import in_own_network
from ..sandbox import WITHOUT_NETLINK
from ..waiting import eventually_async
from .machines import ADDRESSES, HOSTS, OPERATOR, Machines
from .releases import as_previous, install
from .support import LEDGER, STEADY

pytestmark = pytest.mark.servers

SECRET = "a-secret-of-some-length"
NOBODY = 65534
KNOCK = """
import os, socket, ssl, sys
user, *knocks = sys.argv[1:]
context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
"".encode("idna")
os.setuid(int(user))
for knock in knocks:
    host, port, scheme, request = knock.split()
    try:
        with socket.create_connection((host, int(port)), 30) as plain:
            with context.wrap_socket(plain) if scheme == "tls" else plain as connection:
                connection.sendall(bytes.fromhex(request))
                print(repr(connection.recv(65536)))
    except ConnectionRefusedError:
        print("closed")
"""
EMBEDDED = """
import asyncio, sys, uvicorn
from fencepost import Node, NodeSettings, SqliteMachine, TlsSettings

host, port = sys.argv[1], int(sys.argv[2])
tls = TlsSettings() if host == "127.0.0.1" else TlsSettings(ca="tls/ca.crt", cert="tls/n1.crt", key="tls/n1.key")
ports = {key: f"{host}:{port + offset}" for key, offset in {"peer": 0, "client": 100, "http": 200}.items()}
settings = NodeSettings(cluster_id="c", node_id="n1", data_dir=f"data-{port}", tls=tls, **ports)

async def main():
    machine = SqliteMachine(f"{port}.db", schema="CREATE TABLE notes (text)", apply=lambda db, context, text: None)
    async with Node(settings, machine) as node:
        await uvicorn.Server(uvicorn.Config(node.asgi(), host="0.0.0.0", port=port + 300, lifespan="off")).serve()

asyncio.run(main())
"""
SHOP = """
import fencepost, time

outbox = fencepost.Outbox()
outbox.handlers("payments", guarantee="keyed")

@outbox.effect(resource="payments")
def charge(context: fencepost.EffectContext, order: str) -> None: ...

if __name__ == "__main__":
    fencepost.Node.single("single", outbox=outbox, address="127.0.0.1:7005").start()
    time.sleep(3600)
"""
PROXY = '[proxy]\nlisten = "{}"\nupstream = "http://127.0.0.1:9"\nfence = "{}.db"\ncluster = "c"\n'
NGINX = """
daemon off; pid nginx.pid; user nobody nogroup; events {{}}
http {{
    access_log off; client_body_temp_path t; proxy_temp_path t;
    fastcgi_temp_path t; uwsgi_temp_path t; scgi_temp_path t;
    {}
}}
"""
BEHIND_NGINX = 10_000


def http(line):
    return f"{line} HTTP/1.1\r\nHost: localhost\r\nContent-Length: 0\r\n\r\n".encode()


REQUESTS = {
    "peer": encode_hello(Hello(PEER_VERSION, "peer", "c", 1, "n2", to_node_id="n1")),
    "forward": encode_hello(Hello(CLIENT_VERSION, "client", "c", 1, "n2")),
    "client": encode_hello(Hello(CLIENT_VERSION, "client")),
    "api": http("GET /v1/commands"),
    "worker": http("POST /"),
    "proxy": http("GET /customers"),
}


def ports_of(host, port, *schemes, page=True):
    offsets = {"peer": 0, "forward": 0, "client": 100, **({"api": 200} if page else {})}
    return [(host, port + offset, scheme, kind) for kind, offset in offsets.items() for scheme in schemes]


def verdict(reply):
    if reply == "closed":
        return reply
    # These refusals come before the server looks at the request. A caller that is admitted may still get another error.
    return "refused" if re.search("UNAUTHENTICATED|TLS_FAILED|HTTP/1.1 401", reply) else "admitted"


@pytest.mark.slow
@pytest.mark.parametrize("sandbox", [(), WITHOUT_NETLINK], ids=["plain", "without-netlink"])
async def test_no_port_admits_another_machine_another_user_or_the_callers_of_nginx(request, tmp_path, sandbox):
    if not in_own_network(request, other_users=True):
        return
    own_user = [
        *ports_of("127.0.0.1", 7001, "plain"),
        *ports_of("127.0.0.1", 7003, "plain"),
        *ports_of("127.0.0.1", 7005, "plain", page=False),
        *ports_of("127.0.0.1", 7006, "plain"),
        ("127.0.0.1", 7303, "plain", "api"),
        ("127.0.0.1", 7300, "plain", "worker"),
        ("127.0.0.1", 7311, "plain", "proxy"),
    ]
    nobody = [
        *ports_of(OPERATOR, 7002, "plain", "tls"),
        *ports_of(OPERATOR, 7004, "plain", "tls"),
        (OPERATOR, 7303, "plain", "api"),
        (OPERATOR, 7304, "plain", "api"),
        (OPERATOR, 7310, "plain", "worker"),
        (OPERATOR, 7312, "plain", "proxy"),
    ]
    published = [each for each in own_user if each[3] in ("api", "worker", "proxy")]
    sites = (
        f"server {{ listen {p + BEHIND_NGINX}; location / {{ proxy_pass http://{h}:{p}; }} }}" for h, p, *_ in published
    )
    files = {
        "shop.py": SHOP,
        "ledger.toml": LEDGER,
        "near.toml": PROXY.format("127.0.0.1:7311", "near"),
        "far.toml": PROXY.format(f"{OPERATOR}:7312", "far") + 'secret_file = "secret"\n',
        "secret": SECRET,
        "nginx.conf": NGINX.format("\n".join(sites)),
    }
    for name, text in files.items():
        (tmp_path / name).write_text(text)

    async def knock(machine, user, ports):
        knocks = [f"{host} {port} {scheme} {REQUESTS[kind].hex()}" for host, port, scheme, kind in ports]
        replies = await site.run(machine, sys.executable, "-I", "-c", KNOCK, str(user), *knocks)
        return dict(zip(ports, map(verdict, replies.splitlines()), strict=True))

    async def all_listen():
        return "closed" not in (await knock(None, 0, own_user + nobody + through_nginx)).values()

    fencepost = (sys.executable, "-m", "fencepost")
    through_nginx = [(OPERATOR, port + BEHIND_NGINX, *rest) for _, port, *rest in published]
    async with Machines(tmp_path) as site:
        await site.boot()
        await site.run("n1", "nft", "flush", "ruleset")
        for line in (
            "cluster init --http --cluster-id c --out near --nodes n1=127.0.0.1:7001",
            f"cluster init --http --cluster-id c --out far --nodes n1={OPERATOR}:7002",
            f"cert init --nodes n1={OPERATOR}:7004",
        ):
            await site.run(None, *fencepost, *line.split())
        for command in (
            (*fencepost, "node", "start", "--config", "near/n1.toml"),
            (*fencepost, "node", "start", "--config", "far/n1.toml"),
            (sys.executable, "-c", EMBEDDED, "127.0.0.1", "7003"),
            (sys.executable, "-c", EMBEDDED, OPERATOR, "7004"),
            (sys.executable, "shop.py"),
            (*fencepost, "dev", "ledger.toml", "--address", "127.0.0.1:7006"),
            (*fencepost, "worker", "shop:outbox"),
            (
                "env",
                f"FENCEPOST_WORKER_SECRET={SECRET}",
                *fencepost,
                "worker",
                "shop:outbox",
                "--listen",
                "0.0.0.0:7310",
            ),
            (*fencepost, "proxy", "--config", "near.toml"),
            (*fencepost, "proxy", "--config", "far.toml"),
        ):
            await site.start(None, *sandbox, *command)
        nginx = await site.start(None, "nginx", "-p", str(tmp_path), "-e", "stderr", "-c", "nginx.conf")
        site.push_async_callback(nginx.wait)
        site.callback(nginx.terminate)  # A kill would leave its worker process behind.
        await eventually_async(all_listen, within_s=120, what="every server listens", interval_s=0.5)

        moved = [(OPERATOR, *each[1:]) for each in own_user if each[1] != 7303]
        for machine, user, ports, expected in (
            (None, 0, own_user, "admitted"),
            (None, 0, nobody, "refused"),
            (None, NOBODY, own_user + nobody, "refused"),
            ("n1", 0, nobody + through_nginx, "refused"),
            ("n1", 0, moved, "closed"),
        ):
            assert await knock(machine, user, ports) == dict.fromkeys(ports, expected), (machine, user)


LOAD = """
import asyncio, itertools, select, sys
import fencepost

async def main():
    async with fencepost.Client(sys.argv[1:], timeout_s=60) as client:
        for number in itertools.count():
            if select.select([sys.stdin], [], [], 0.02)[0]:
                return
            answer = await client.submit(fencepost.Command(f"op-{number}", "ledger", "credit", "", b'{"cents":1}'))
            print(answer.state, flush=True)

asyncio.run(main())
"""


@pytest.mark.endure
async def test_a_plain_cluster_of_the_previous_release_upgrades_under_load(request, tmp_path):
    if not in_own_network(request):
        return
    installed = await asyncio.to_thread(install, tmp_path)
    new = node_command()
    old = as_previous(installed, new)

    def fencepost(machine, line, exits=0):
        return site.run(machine, *new, *line.split(), exits=exits)

    def start(node, program):
        return site.start(node, *program, "node", "start", "--config", f"{node}.toml")

    async with Machines(tmp_path) as site:
        await site.boot()
        (tmp_path / "ledger.toml").write_text(LEDGER)
        members = ",".join(f"{node}={address}:7001" for node, address in ADDRESSES.items())
        await site.run("operator", *old, *f"cluster init --out . --definitions ledger.toml --nodes {members}".split())
        nodes = {}
        for node in HOSTS:
            with (tmp_path / f"{node}.toml").open("a") as file:
                file.write(STEADY)
            nodes[node] = await start(node, old)
        await fencepost("operator", "wait --for ready --timeout 90s")
        endpoints = [f"{address}:7101" for address in ADDRESSES.values()]
        load = await site.start("operator", "env", f"PYTHONPATH={installed}", sys.executable, "-c", LOAD, *endpoints)
        assert await load.stdout.readline() == b"succeeded\n"
        for node in HOSTS:
            assert "insecure = true" in await fencepost(node, f"node check-config {node}.toml", exits=2)
            file = tmp_path / f"{node}.toml"
            file.write_text(file.read_text().replace("[node]\n", "[node]\ninsecure = true\n"))
            await fencepost(node, f"node check-config {node}.toml")
            await fencepost("operator", f"check quorum-critical {node}")
            nodes[node].terminate()
            assert await nodes[node].wait() == 0
            nodes[node] = await start(node, new)
            await fencepost("operator", f"wait --for node={node}:caught-up --timeout 90s")
        await fencepost("operator", "cluster upgrade")
        states = Counter((await load.communicate(b"\n"))[0].split())
        assert (load.returncode, list(states)) == (0, [b"succeeded"])
