"""Runs a proxy process in front of an API, and sends requests to it."""

import json
from collections.abc import AsyncIterator
from pathlib import Path
from subprocess import Popen
from typing import Any

import httpx
import pytest_asyncio

from fencepost.base.token import FencingToken
from fencepost.jepsen.rigs.servers import reachable
from fencepost.resources.http.adapter import HttpResource
from fencepost.testing.cluster.local import free_port

from ...cli.running import fork
from ...resources.subjects import attempt
from ...servers.http_api import HttpApi
from ...waiting import eventually


class Proxy:
    """A proxy process, with methods that send requests to it."""

    def __init__(self, folder: Path, api: HttpApi) -> None:
        self.folder = folder
        self.api = api
        self.port = free_port()
        self.process = None
        self.client = httpx.AsyncClient(base_url=self.url, trust_env=False, timeout=20)

    @property
    def url(self) -> str:
        return f"http://127.0.0.1:{self.port}"

    def write(self, **settings: str) -> Path:
        path = self.folder / "proxy.toml"
        lines = {
            "listen": f'"127.0.0.1:{self.port}"', "upstream": f'"{self.api.url}"', "fence": '"fence.db"',
            "cluster": '"shop"', "answer_timeout": '"5s"', **settings,
        }  # fmt: skip
        path.write_text("[proxy]\n" + "\n".join(f"{key} = {value}" for key, value in lines.items()) + "\n")
        return path

    def start(self, **settings: str) -> None:
        self.process = fork("proxy", "--config", str(self.write(**settings)))
        eventually(lambda: reachable(self.port), within_s=30, what="the proxy answers")

    def kill(self) -> None:
        if self.process is not None:
            self.process.kill()
            self.process.join()
            self.process = None

    async def post(self, operation_id: str = "", term: int = 1, cents: int = 1, **order: Any) -> httpx.Response:
        headers = shown(term) if term else {}
        if operation_id:
            headers["Idempotency-Key"] = f'"{operation_id}"'
        cluster = order.pop("cluster", None)
        if cluster:
            headers["X-Fencepost-Cluster"] = cluster
        return await self.client.post("/credits", headers=headers, json={"cents": cents, **order})

    async def claim(self, term: int) -> httpx.Response:
        return await self.client.post("/.fencepost/claim", headers=shown(term))

    async def status(self) -> Any:
        return (await self.client.get("/.fencepost/status")).json()

    def sent(self) -> int:
        """The number of write requests that reached the API."""
        return sum(1 for path, _ in self.api.rows("requests") if path == "/credits")

    def held(self) -> None:
        eventually(lambda: (self.api.folder / "held").exists(), within_s=10, what="the API holds a request")

    def go(self) -> None:
        (self.api.folder / "go").touch()


async def one(resource: HttpResource, term: int, operation_id: str, effect: str = "credit", **order: Any) -> Any:
    made = attempt(operation_id, effect=effect)._replace(payload=json.dumps({"cents": 1, **order}).encode())
    (outcome,) = await resource.execute(FencingToken(1, term), f"n{term}", [made])
    return outcome


def shown(term: int) -> dict[str, str]:
    return {
        "X-Fencepost-Cluster": "shop",
        "X-Fencepost-Token": f"1.{term}",
        "X-Fencepost-Holder": f"n{term}",
    }


def refused(process: Popen[bytes]) -> bytes:
    """The error output of a proxy that refuses to start."""
    try:
        _, said = process.communicate(timeout=20)
    finally:
        process.kill()
        process.wait()
    assert process.returncode == 2
    return said


@pytest_asyncio.fixture
async def proxy(tmp_path: Path, http_api: HttpApi) -> AsyncIterator[Proxy]:
    made = Proxy(tmp_path, http_api)
    yield made
    made.go()
    await made.client.aclose()
    made.kill()
