"""A node refuses a wrong data directory or peer before it changes anything."""

import shutil
from collections.abc import Callable
from pathlib import Path

import pytest

from fencepost.jepsen.rigs.nodes import LocalCluster
from fencepost.storage.reader import read_log

from ..waiting import eventually_async
from .support import credit, endpoints, fencepost, steady

pytestmark = [pytest.mark.slow, pytest.mark.servers]


def _files(folder: Path) -> dict[str, bytes]:
    """The contents of a data directory, except for the lock file, whose text may change."""
    return {
        str(path.relative_to(folder)): path.read_bytes()
        for path in sorted(folder.rglob("*"))
        if path.is_file() and "lock" not in path.name.lower()
    }


async def _refused(cluster: LocalCluster, node: str) -> str:
    """Start a node that must exit with code 2, and return its output."""
    cluster.log_path(node).unlink(missing_ok=True)
    cluster.start(node)
    assert await cluster.exit_code(node, within_s=30) == 2
    return cluster.log_path(node).read_text()


@pytest.mark.scenario("S56", "S57")
@pytest.mark.endure
async def test_a_node_refuses_a_directory_or_address_that_is_not_its_own(make_cluster):
    cluster = make_cluster(nodes=["n1"])
    cluster.start()
    await cluster.ready()
    second = await fencepost("node", "start", "--config", str(cluster.folder / "n1.toml"), "--start-wait", "1s")
    assert second.code == 2
    assert "DIRECTORY_LOCKED" in second.stderr
    assert str(cluster.processes["n1"].pid) in second.stderr

    same_port = make_cluster(nodes=["n1"])
    path = same_port.folder / "n1.toml"
    path.write_text(path.read_text().replace(same_port.peers["n1"], cluster.peers["n1"]))
    assert cluster.peers["n1"] in await _refused(same_port, "n1")
    async with cluster.client() as client:
        assert (await client.submit(credit("after"))).state == "succeeded"
    await cluster.stop()

    cluster.prepare("n2")
    other = make_cluster(nodes=["n1", "n2"])
    shutil.copytree(cluster.data_path("n1"), cluster.data_path("n2"))
    shutil.copytree(cluster.data_path("n1"), other.data_path("n1"))
    other.data_path("n2").mkdir()
    (other.data_path("n2") / "thesis.tex").write_text("mine")
    for owner, node, expected in (
        (cluster, "n2", ["DIRECTORY_OTHER_NODE", "n1", "n2"]),
        (other, "n1", ["DIRECTORY_OTHER_CLUSTER", cluster.cluster_id, other.cluster_id]),
        (other, "n2", ["error"]),
    ):
        before = _files(owner.data_path(node))
        output = await _refused(owner, node)
        assert all(text in output for text in expected), output
        assert _files(owner.data_path(node)) == before


@pytest.mark.scenario("S38")
@pytest.mark.endure
async def test_node_of_another_cluster_at_a_peer_address_is_refused(
    make_cluster: Callable[..., LocalCluster], tmp_path: Path
) -> None:
    """n3's address now belongs to a node of another cluster. Neither cluster affects the other."""
    ours = make_cluster()
    theirs = LocalCluster(tmp_path / "theirs", **steady())
    async with theirs:
        theirs.start()
        leader = await theirs.ready()
        await theirs.caught_up(int(leader["commit_index"]))
        ours.start()
        await ours.ready()
        await ours.stop()
        # Point our n1 and n2 at the other cluster's n3.
        for node in ("n1", "n2"):
            path = ours.folder / f"{node}.toml"
            text = path.read_text()
            assert ours.peers["n3"] in text
            path.write_text(text.replace(ours.peers["n3"], theirs.peers["n3"]))
        ours.start("n1", "n2")
        status = await ours.ready()
        async with ours.client() as client:
            assert (await client.submit(credit("ours"))).state == "succeeded"

        async def told() -> bool:
            current = await ours.status(status["node_id"])
            return current is not None and theirs.cluster_id in current["peers"]["n3"]["last_error"]

        await eventually_async(told, within_s=20, what="the reason in the status of our leader")
        after = await theirs.ready()
        assert (after["node_id"], after["term"]) == (leader["node_id"], leader["term"])
        # A client that expects our cluster's id also refuses to submit to the other cluster's n3.
        refused = await fencepost(
            "submit", "ledger", "credit", '{"cents": 1}', "--endpoints", theirs.endpoints["n3"], "--timeout", "1s",
            cwd=ours.folder,
        )  # fmt: skip
        assert refused.code != 0
        assert "nothing was committed" in refused.stderr
        theirs.kill(*theirs.nodes)  # A leader that is stopped gracefully may still hand over, and so begin a term.
        await ours.stop()
    for node in theirs.nodes:
        terms = {entry.term for entry in read_log(theirs.data_path(node)).entries}
        assert terms == {int(leader["term"])}
        assert all(b"ours" not in entry.data for entry in read_log(theirs.data_path(node)).entries)


@pytest.mark.scenario("S39", "S57")
@pytest.mark.endure
async def test_a_node_may_restart_at_a_different_address(make_cluster: Callable[..., LocalCluster]) -> None:
    """A node's identity comes from its data directory, not from its address."""
    cluster = make_cluster()
    cluster.start()
    await cluster.ready()
    await cluster.stop()
    other = make_cluster()  # Used only to obtain free addresses.
    for node in cluster.nodes:
        path = cluster.folder / f"{node}.toml"
        text = path.read_text()
        for name in cluster.nodes:
            text = text.replace(cluster.peers[name], other.peers[name])
            text = text.replace(cluster.endpoints[name], other.endpoints[name])
        path.write_text(text)
    cluster.start()
    ready = await fencepost("wait", "--for", "ready", "--endpoints", endpoints(other), cwd=cluster.folder.parent)
    assert ready.code == 0, ready.stderr
