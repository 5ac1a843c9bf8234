"""Clients that were used before a fork, against a real node."""

import asyncio
import os
import socket
import sys

import httpx
import pytest

from ..processes import run_process_async, start_process_async
from .support import FAST, endpoints

pytestmark = [pytest.mark.slow, pytest.mark.servers]

ECHO = """
[resources.db]
kind = "sqlite"
path = "db"
[resources.db.effects.echo]
sql = "SELECT :operation_id AS id"
"""

WEB_APP = """
import os
from fencepost import Command, SyncClient

client = SyncClient([os.environ["NODE"]])
client.submit(Command("preload", "db", "echo", "", {}))

def app(environ, start_response):
    answer = client.submit(Command(environ["PATH_INFO"], "db", "echo", "", {}))
    start_response("200 OK", [("Worker", str(os.getpid()))])
    return [answer.result]
"""

SHARED_LOOP = """
import asyncio, os
from fencepost import Client, Command

loop, client = asyncio.new_event_loop(), Client([os.environ["NODE"]], timeout_s=20)

def submit(who):
    for number in range(30):
        name = f"<{who}-{number}>"
        answer = loop.run_until_complete(client.submit(Command(name, "db", "echo", "", {})))
        assert name in answer.result.decode(), (name, answer)

submit("before")
child = os.fork()
submit(child)
if child:
    assert os.wait()[1] == 0
    submit("after")
loop.run_until_complete(client.close())
"""


@pytest.fixture
async def environment(make_cluster):
    cluster = make_cluster(nodes=("n1",), definitions=FAST + ECHO)
    cluster.start()
    await cluster.ready()
    return {**os.environ, "NODE": endpoints(cluster)}


async def test_parent_and_child_get_their_own_answers_on_an_inherited_loop(environment):
    await run_process_async([sys.executable, "-c", SHARED_LOOP], env=environment)


@pytest.mark.endure
async def test_preloaded_gunicorn_workers_get_their_own_answers(environment, tmp_path):
    pytest.importorskip("gunicorn")
    (tmp_path / "web.py").write_text(WEB_APP)
    with socket.create_server(("127.0.0.1", 0)) as listener:
        url, descriptor = f"http://127.0.0.1:{listener.getsockname()[1]}", listener.fileno()
        arguments = f"-m gunicorn --preload --workers 2 --threads 4 --bind fd://{descriptor} web:app".split()
        server = await start_process_async(
            [sys.executable, *arguments],
            cwd=tmp_path,
            env={**environment, "HOME": str(tmp_path)},
            pass_fds=[descriptor],
        )
    workers, sent = set(), 0
    try:
        web = httpx.AsyncClient(base_url=url, headers={"Connection": "close"}, timeout=60, trust_env=False)
        async with asyncio.timeout(60), web:
            while len(workers) < 2 or sent < 48:
                paths = [f"/order-{sent + n}/" for n in range(16)]
                sent += len(paths)
                for path, response in zip(paths, await asyncio.gather(*map(web.get, paths)), strict=True):
                    assert path in response.text
                    workers.add(response.headers["Worker"])
    finally:
        server.terminate()
        await server.wait()
