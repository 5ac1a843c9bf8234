"""``Node.asgi()`` in a host application."""

import asyncio

import httpx
from starlette.applications import Starlette

from fencepost import Node

from .world import CALM, CREDIT, JSON, HttpCluster, batch, problem, ready, submit


def client(app, address="127.0.0.1", host="localhost"):
    outer = Starlette()
    outer.mount("/admin/fp", app)
    transport = httpx.ASGITransport(outer, client=(address, 1))
    return httpx.AsyncClient(transport=transport, base_url=f"http://{host}/admin/fp/")


async def test_mounted_api_works_under_a_prefix_on_any_loop_while_the_node_runs(tmp_path):
    async def use(key):
        http = client(app)
        await ready(http)
        response = await submit(http, key, wait="done")
        assert (response.json()["state"], response.headers["location"]) == ("succeeded", f"/admin/fp/v1/commands/{key}")
        assert (await batch(http, [CREDIT | {"id": key}]))[0]["receipt"]["replayed"]
        assert (await http.get("openapi.json")).json()["servers"] == [{"url": "/admin/fp"}]
        assert (await http.get("v1/cluster")).json()["leader"] == "n1"
        assert (await http.get("")).headers["content-type"].startswith("text/html")
        assert problem(await http.post("v1/commands", content=bytes(5 << 20), headers=JSON)) == (413, "TOO_LARGE")

    async with HttpCluster(tmp_path, nodes=["n1"], definitions=CALM):
        node = Node(tmp_path / "n1.toml")
        app = node.asgi()
        assert (await submit(client(app), "early")).status_code == 503
        async with node:
            node._started.server.loop.campaign()
            await use("here")
            await asyncio.to_thread(asyncio.run, use("there"), debug=True)
        assert (await submit(client(app), "late")).status_code == 503


async def test_remote_callers_need_a_token_unless_the_application_vouches_for_them(tmp_path):
    async with HttpCluster(tmp_path, nodes=["n1"], definitions=CALM) as cluster, Node(tmp_path / "n1.toml") as node:
        node._started.server.loop.campaign()
        remote = client(node.asgi(), "192.0.2.1")
        for path in ("", "metrics", "v1/cluster"):
            assert problem(await remote.get(path)) == (401, "UNAUTHENTICATED")
        await ready(client(node.asgi()))
        remote.headers["Authorization"] = "Bearer " + await cluster.token("viewer", "read")
        assert (await remote.get("v1/cluster")).json()["caller"] == {"name": "viewer", "roles": ["read"]}
        assert problem(await submit(remote, "a")) == (403, "PERMISSION_DENIED")

        vouched = client(node.asgi(insecure=True), "192.0.2.1", "shop.test")
        vouched.headers["Authorization"] = "Bearer of-the-application"
        assert (await submit(vouched, "a")).is_success
        assert (await vouched.get("v1/cluster", headers={"Origin": "http://foreign.test"})).status_code == 403
