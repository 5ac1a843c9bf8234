"""Workers inside Django and Flask under real servers, and Django's connections after the database has dropped them."""

import json
import sys
from pathlib import Path

import httpx
import pytest

from fencepost.testing.cluster.local import free_peer_addresses

from ...processes import run_process
from ...servers.postgres import PostgresServer, postgres, postgres_server
from .processes import WorkerProcess
from .serving import execute, leader

__all__ = ["postgres", "postgres_server"]
pytestmark = [pytest.mark.endure, pytest.mark.servers]

SETTINGS = """
SECRET_KEY = "x"
ALLOWED_HOSTS = ["127.0.0.1"]
ROOT_URLCONF = "effects"
MIDDLEWARE = ["django.middleware.common.CommonMiddleware", "django.middleware.csrf.CsrfViewMiddleware"]
DATABASES = {"default": dict(
    ENGINE="django.db.backends.postgresql", NAME="postgres", USER="owner", HOST="127.0.0.1", PORT=%d,
    ATOMIC_REQUESTS=True, OPTIONS={"application_name": "shop"},
)}
"""
EFFECTS = """
import fencepost
from asgiref.sync import sync_to_async
from django.db import connection
from django.http import HttpResponse
from django.urls import path

outbox = fencepost.Outbox()
outbox.handlers("shop", guarantee="keyed", concurrency=1)
urlpatterns = [path("fencepost/", fencepost.Worker(outbox).django_view())]
urlpatterns.append(path("page", lambda request: HttpResponse(str(credit(None, None)))))

@outbox.effect("credit", resource="shop", payload=dict)
def credit(context, payload):
    with connection.cursor() as cursor:
        cursor.execute("SELECT 1")
        return cursor.fetchone()[0]

@outbox.effect("refund", resource="shop", payload=dict)
async def refund(context, payload):
    return await sync_to_async(credit)(context, payload)
"""
WSGI = "django.core.wsgi:get_wsgi_application()"
DROP = "SELECT pg_terminate_backend(pid, 30000) FROM pg_stat_activity WHERE application_name = 'shop'"
EMBEDDED = f"""
import asyncio, sys, django, psycopg
django.setup()
from effects import credit, outbox, refund
from fencepost import Node, NodeSettings

async def main():
    settings = NodeSettings(cluster_id="shop", node_id="n1", data_dir="data", peer=sys.argv[2], client=sys.argv[3])
    async with Node(settings, outbox=outbox):
        for effect in (credit, refund) * 2:
            handle = await outbox.submit(effect, {{}})
            print(await handle.result(timeout_s=20))
            with psycopg.connect(sys.argv[1]) as other:
                other.execute({DROP!r})

asyncio.run(main())
"""
FLASK = """
import fencepost, flask
from werkzeug.middleware.dispatcher import DispatcherMiddleware

app = flask.Flask("shop")
outbox = fencepost.Outbox()
outbox.handlers("shop", guarantee="keyed")
outbox.around(lambda context: app.app_context())
outbox.effect("credit", resource="shop", payload=str)(lambda context, text: [flask.current_app.name, len(text)])
app.wsgi_app = DispatcherMiddleware(app.wsgi_app, {"/fencepost": fencepost.Worker(outbox).wsgi()})
"""


def gunicorn(app: str, option: str = "--preload"):
    return lambda port: [
        sys.executable,
        "-m",
        "gunicorn",
        option,
        "--no-control-socket",
        f"--bind=127.0.0.1:{port}",
        app,
    ]


def uvicorn(port: int) -> list[str]:
    return [sys.executable, "-m", "uvicorn", f"--port={port}", "--factory", "django.core.asgi:get_asgi_application"]


@pytest.fixture
def project(tmp_path: Path, postgres: PostgresServer) -> Path:
    (tmp_path / "settings.py").write_text(SETTINGS % postgres.port)
    (tmp_path / "effects.py").write_text(EFFECTS)
    return tmp_path


@pytest.mark.parametrize(
    "command", [None, gunicorn(WSGI), gunicorn(WSGI, "-kgevent"), uvicorn], ids=["worker", "wsgi", "gevent", "asgi"]
)
async def test_django_reconnects_in_a_worker(project: Path, postgres: PostgresServer, command) -> None:
    worker = WorkerProcess(project, command, DJANGO_SETTINGS_MODULE="settings")
    async with worker, leader(f"{worker.url}/fencepost") as resource:
        for effect in ("credit", "refund") * 2:
            outcome = await execute(resource, {}, effect=effect)
            assert (outcome.result, outcome.error) == (b"1", "")
            postgres.query(DROP)
        if command is not None:  # The worker's event loop must not keep the site's own pages from their database.
            async with httpx.AsyncClient(trust_env=False, timeout=30) as browser:
                assert (await browser.get(f"{worker.url}/page")).text == "1"


def test_django_reconnects_in_a_node(project: Path, postgres: PostgresServer, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("DJANGO_SETTINGS_MODULE", "settings")
    monkeypatch.setenv("FENCEPOST_WORKER_SECRET", "only-for-the-unused-view")
    command = [sys.executable, "-c", EMBEDDED, postgres.url, *free_peer_addresses(["peer", "client"]).values()]
    done = run_process(command, cwd=project, exits=None)
    assert done.stdout.split() == ["1"] * 4, done.stderr


async def test_a_worker_can_be_mounted_beside_a_flask_application(tmp_path: Path) -> None:
    (tmp_path / "shop.py").write_text(FLASK)
    async with WorkerProcess(tmp_path, gunicorn("shop:app")) as worker, leader(f"{worker.url}/fencepost") as resource:
        assert json.loads((await execute(resource, "x" * 500_000)).result) == ["shop", 500_000]
