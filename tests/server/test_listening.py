"""Where a node listens if its name leads to loopback, and when it says that others cannot reach it."""

import socket

import pytest

from fencepost.server.config import listening
from fencepost.server.config.cluster_files import client_address, node_tables, tls_table
from fencepost.server.config.listening import Listening

from .config_helpers import read

HOSTS = {"alpha": "127.0.1.1", "alias": "127.0.0.2", "beta": "10.0.0.2", "public": "10.0.0.1", "island": "10.9.0.1"}
OFF = {"listen_beyond_loopback": False}


class Hosts:
    async def resolve(self, host, port):
        if host == "unknown":
            raise socket.gaierror("no such name")
        return [(HOSTS.get(host, host), port)]


@pytest.fixture
def node(tmp_path, monkeypatch):
    """A node of the machine 10.0.0.1, with the file of ``cluster init --insecure``, amended by ``settings``."""
    monkeypatch.setattr(listening, "_source_towards", lambda host: "10.0.0.1" if host.startswith("10.0.") else "")

    def make(own, other, settings=None, tls=""):
        peers = {"n2": f"{other}:7002"} if other else {}
        client = client_address(f"{own}:7001")
        text = node_tables("c", "n1", f"{own}:7001", client, peers, insecure=True, settings=settings)
        return Listening(read(tmp_path, text + tls), lambda: peers, Hosts())

    return make


@pytest.mark.parametrize(
    ("own", "other", "tls", "hosts"),
    [
        ("alpha", "beta", "", ["127.0.1.1", "10.0.0.1"]),
        ("alpha", "beta", tls_table("n1"), ["0.0.0.0", "::"]),
        ("alpha", "beta", tls_table("n1", allow_plain=True), ["127.0.1.1", "10.0.0.1"]),
        ("alpha", "unknown", tls_table("n1"), ["0.0.0.0", "::"]),
        ("alpha", "", tls_table("n1"), ["0.0.0.0", "::"]),
        ("alpha", "", "", ["127.0.1.1"]),
        ("alpha", "alpha", tls_table("n1"), ["127.0.1.1"]),
        ("alpha", "alias", tls_table("n1"), ["127.0.1.1"]),
        ("public", "beta", tls_table("n1"), ["10.0.0.1"]),
        ("127.0.0.1", "127.0.0.2", "", ["127.0.0.1"]),
        ("127.0.0.1", "public", "", ["127.0.0.1"]),
        ("127.0.0.1", "alias", "", ["127.0.0.1"]),
    ],
)
async def test_written_files_listen_no_more_widely_than_needed_and_raise_no_alarm(node, own, other, tls, hosts):
    made = node(own, other, tls=tls)
    await made.rehearse()
    assert [host for host, _ in await made.resolve(own, 7101)] == hosts
    assert made.problems() == {}


@pytest.mark.parametrize(
    ("own", "other", "settings", "ports", "remedy"),
    [
        ("alpha", "beta", OFF, ["peer", "client"], "set listen_beyond_loopback = true"),
        ("alpha", "unknown", OFF, ["peer", "client"], "set listen_beyond_loopback = true"),
        ("alpha", "island", {}, ["peer", "client"], "has the names of n2 and a route to them"),
        ("alpha", "beta", OFF | {"peer": "0.0.0.0:7001"}, ["client"], "other machines cannot reach it"),
        ("127.0.0.1", "beta", {"listen_beyond_loopback": True}, ["peer"], "set it to an address of this machine"),
        ("127.0.0.1", "beta", {"advertise": "public:8001"}, [], ""),
    ],
)
async def test_a_port_that_other_machines_cannot_reach_is_named(node, own, other, settings, ports, remedy):
    made = node(own, other, settings)
    await made.rehearse()
    assert list(made.problems()) == ports
    assert all(remedy in text for text in made.problems().values())


async def test_the_bound_socket_counts_and_a_later_member_is_considered(tmp_path):
    peers = {}
    made = Listening(read(tmp_path, node_tables("c", "n1", "public:7001", "public:7101", {})), lambda: peers, Hosts())
    await made.judge({"peer": ["127.0.1.1"], "client": ["127.0.1.1", "10.0.0.1"]})
    assert made.problems() == {}
    peers["n2"] = "beta:7001"
    assert list(made.problems()) == ["peer"]
