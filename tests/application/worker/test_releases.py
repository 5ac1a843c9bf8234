"""Stopping a busy worker cuts off no call. WORKER_RELEASES sets the number of rolling releases behind nginx."""

import asyncio
import itertools
import os
import signal
import socket
import sys
from contextlib import AsyncExitStack, suppress

import pytest

from fencepost import Command, OutcomeUnknown, Wait
from fencepost.application.worker import server as worker_server
from fencepost.jepsen.rigs.nodes import LocalCluster
from fencepost.transport.door import Door
from fencepost.transport.http.messages import HttpAnswer

from ...project.documents import blocks
from ...project.tree import ROOT
from ...servers.nginx import nginx
from ...waiting import eventually_async
from .processes import SECRET, WorkerProcess

__all__ = ["nginx"]

RELEASES = int(os.environ.get("WORKER_RELEASES", "1"))
OUTSTANDING = 32
EFFECTS = """
import os, time, fencepost

outbox = fencepost.Outbox()
outbox.handlers("mail", guarantee="naked", allow_duplicates=True)
asgi, wsgi = fencepost.Worker(outbox).asgi(), fencepost.Worker(outbox).wsgi()
sent = open(os.environ["SENT"], "a", buffering=1)

@outbox.effect("send", resource="mail", payload=dict)
def send(context, letter):
    time.sleep(0.005)
    sent.write(context.operation_id + "\\n")
"""
DEFINITIONS = """
[resources.mail]
kind = "service"
url = "http://127.0.0.1:%d"
secret_env = "MAIL_SECRET"
guarantee = "naked"
allow_duplicates = true
effects.send = {}
"""
SERVERS = {
    "worker": None,
    "uvicorn": lambda port: [sys.executable, *f"-m uvicorn --no-access-log --port={port} effects:asgi".split()],
    "gunicorn": lambda port: [sys.executable, *f"-m gunicorn --threads=16 -b 127.0.0.1:{port} effects:wsgi".split()],
}


def documented_site(port, workers, down=None):
    (site,) = (each.text for each in blocks(ROOT / "docs/resources/service.md", ROOT) if each.language == "nginx")
    site = site.replace(":7300;", f":{port};")
    for documented, worker in enumerate(workers, 7301):
        site = site.replace(f":{documented} ", f":{worker.port} {'down ' * (worker is down)}")
    return site


@pytest.mark.endure
@pytest.mark.servers
@pytest.mark.parametrize("server", SERVERS)
async def test_rolling_releases_behind_nginx_leave_no_command_in_doubt(tmp_path, nginx, monkeypatch, server):
    (tmp_path / "effects.py").write_text(EFFECTS)
    monkeypatch.setenv("MAIL_SECRET", SECRET)
    monkeypatch.setenv("FENCEPOST_RAFT_ELECTION_TIMEOUT", "4s")  # A leader that steps down would also cause doubt.
    workers = [WorkerProcess(tmp_path, SERVERS[server], SENT=name, HOME=str(tmp_path)) for name in "ab"]
    submitted, numbers, finished = set(), itertools.count(), asyncio.Event()

    def sent(worker):
        path = tmp_path / worker.environment["SENT"]
        return path.read_text().split() if path.exists() else []

    async def submit():
        while not finished.is_set():
            command = Command(f"m{next(numbers)}", "mail", "send", payload={})
            await client.submit(command, wait=Wait.COMMITTED)
            submitted.add(command.operation_id)
            with suppress(OutcomeUnknown):
                await client.submit(command, timeout_s=10)

    async def busy(worker):
        enough = len(sent(worker)) + 50
        await eventually_async(lambda: len(sent(worker)) > enough, within_s=60, what="it is busy", interval_s=0.1)

    async def release(worker):
        if server != "worker":
            await nginx.serve(documented_site(nginx.port, workers, down=worker))
        await asyncio.to_thread(worker.end, signal.SIGTERM)
        await worker.start()
        if server != "worker":
            await nginx.serve(documented_site(nginx.port, workers))
        await busy(worker)
        assert [(each.id, each.error) async for each in client.commands(state="in-doubt")] == []

    async with AsyncExitStack() as stack:
        cluster = LocalCluster(tmp_path / "cluster", nodes=["n1"], definitions=DEFINITIONS % nginx.port)
        await stack.enter_async_context(cluster)
        cluster.start()
        await asyncio.gather(*map(stack.enter_async_context, workers))
        await nginx.serve(documented_site(nginx.port, workers))
        await cluster.ready(within_s=60)
        client = await stack.enter_async_context(cluster.client(timeout_s=60))
        async with asyncio.TaskGroup() as group:
            for _ in range(OUTSTANDING):
                group.create_task(submit())
            await busy(workers[0])
            for worker in workers * RELEASES:
                await release(worker)
            finished.set()
        assert [each.id async for each in client.commands(state="in-doubt")] == []
    assert sorted(sent(workers[0]) + sent(workers[1])) == sorted(submitted)
    print(f"{server}: {RELEASES} releases, {len(submitted)} commands")


@pytest.mark.slow
async def test_a_stopping_server_answers_on_open_and_queued_connections(monkeypatch):
    async def get(reader, writer):
        writer.write(b"GET / HTTP/1.1\r\nHost: a\r\n\r\n")
        return await reader.readuntil(b"\r\n\r\n")

    monkeypatch.setattr(worker_server, "LINGER_S", 60)
    server = worker_server.WorkerServer(HttpAnswer(200, b"").__call__, Door())
    async with AsyncExitStack() as stack:
        listening = stack.enter_context(socket.create_server(("127.0.0.1", 0)))
        address = listening.getsockname()
        serving = asyncio.create_task(server.serve([listening]))
        kept = await asyncio.open_connection(*address)
        stack.callback(kept[1].close)
        assert b"connection: close" not in await get(*kept)

        server.should_exit = True
        # The event loop is blocked meanwhile, so these wait in the queue of the listening socket.
        queued = [stack.enter_context(socket.create_connection(address)) for _ in range(20)]
        await eventually_async(lambda: listening.fileno() < 0, what="the server no longer listens")
        for streams in [kept, *[await asyncio.open_connection(sock=each) for each in queued]]:
            stack.callback(streams[1].close)
            assert b"connection: close" in await get(*streams)
        await serving


@pytest.mark.skipif(sys.platform != "linux", reason="needs Linux's socket filters")
def test_no_handshake_begins_while_the_queue_is_emptied():
    with (
        socket.create_server(("127.0.0.1", 0)) as listening,
        socket.create_connection(listening.getsockname()) as early,
    ):
        worker_server._ignore_new_connections(listening)
        with pytest.raises(TimeoutError):
            socket.create_connection(listening.getsockname(), timeout=0.05)
        early.sendall(b"call")
        with listening.accept()[0] as accepted:
            assert accepted.recv(4) == b"call"
