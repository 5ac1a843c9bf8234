"""The log and ``member list`` follow a member that has moved."""

import pytest

from fencepost import ConfigurationError
from fencepost.server.config.cluster_files import write_cluster
from fencepost.server.config.file import load

from ..cli.nodes import THREE, Cluster


def edit(cluster, node, old, new):
    file = cluster.folder / f"{node}.toml"
    file.write_text(file.read_text().replace(old, new))


def recorded_everywhere(cluster, node, address):
    def recorded():
        return all(each.raft.committed_configuration().address(node) == address for each in cluster.nodes.values())

    cluster.until(recorded, "the address is in the log")
    listed = {row["node"]: row["address"] for row in cluster.call("member.list")["members"]}
    assert listed == {name: cluster.peers[name] for name in THREE} | {node: address}


@pytest.fixture
def moving(tmp_path):
    """A cluster whose leader is n2. The spare node never runs, and only provides a free address to move to."""
    with Cluster(tmp_path, THREE, spare=("free",), definitions="") as cluster:
        yield cluster


def test_the_advertised_address_of_a_follower_is_recorded(moving):
    listen = moving.peers["free"]
    advertised = listen.replace("127.0.0.1", "localhost")
    moving.stop("n3")
    edit(moving, "n3", f'"{moving.peers["n3"]}"', f'"{listen}"\nadvertise = "{advertised}"')
    moving.start("n3")
    recorded_everywhere(moving, "n3", advertised)


def test_a_leader_records_its_own_new_address_in_the_log(moving):
    moving.stop(*THREE)
    edit(moving, "n2", moving.peers["n2"], moving.peers["free"])
    moving.start(*THREE)
    followers = [moving.nodes[name].transport for name in ("n1", "n3")]
    leader = moving.nodes["n2"]
    moving.until(lambda: all(each.links()["n2"].connected for each in followers), "n2 is found")
    moving.until(lambda: all(link.connected for link in leader.transport.links().values()), "n2 is connected")
    moving.do(leader.loop.campaign)
    recorded_everywhere(moving, "n2", moving.peers["free"])


def test_a_wildcard_cannot_be_advertised(tmp_path):
    write_cluster(tmp_path, {"n1": "127.0.0.1:7001"}, cluster_id="c", definitions="")
    with pytest.raises(ConfigurationError) as caught:
        load(tmp_path / "n1.toml", overrides=["node.advertise=0.0.0.0:7001"])
    assert "cannot dial 0.0.0.0:7001" in caught.value.tried[0]
