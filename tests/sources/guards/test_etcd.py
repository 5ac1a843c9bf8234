"""The winner of an election in a real etcd, fenced by the create revision of its key."""

import base64
import sqlite3
from contextlib import closing

import httpx
import pytest

from fencepost import ScopeToken, StaleLeader, WrongCluster
from fencepost.guards import etcd_token, guard
from fencepost.jepsen.rigs.servers import Server
from fencepost.testing.cluster.local import free_port

from ...servers.program import require, running


class Etcd(Server):
    def command(self):
        client, peer = f"http://127.0.0.1:{self.port}", f"http://127.0.0.1:{free_port()}"
        return [
            require("etcd", package="etcd-server"), f"--data-dir={self.folder}/data",
            f"--listen-client-urls={client}", f"--advertise-client-urls={client}", f"--listen-peer-urls={peer}",
            f"--initial-advertise-peer-urls={peer}", f"--initial-cluster=default={peer}",
        ]  # fmt: skip

    def call(self, method, **body):
        url = f"http://127.0.0.1:{self.port}/v3/{method}"
        return httpx.post(url, json=body, timeout=60, trust_env=False).raise_for_status().json()


@pytest.mark.requirement(35)
@pytest.mark.endure
def test_the_winner_of_an_etcd_election_fences_out_one_whose_lease_expired():
    name = base64.b64encode(b"scheduler").decode()

    def campaign(ttl_s):
        won = etcd.call("election/campaign", name=name, lease=etcd.call("lease/grant", TTL=ttl_s)["ID"])
        return etcd_token(won["header"]["cluster_id"], "scheduler", won["leader"]["rev"])

    def write(token):
        with database:
            guard(database, token)

    with running(Etcd) as etcd, closing(sqlite3.connect(":memory:")) as database:
        write(old := campaign(3))
        write(new := campaign(60))  # Returns once the first lease has expired.
        assert new.index == int(etcd.call("election/leader", name=name)["kv"]["create_revision"])
        with pytest.raises(StaleLeader):
            write(old)
        number = new.cluster.removeprefix("etcd:")
        for foreign in (ScopeToken(number, "scheduler", 1, 99), etcd_token(int(number) + 1, "scheduler", 99)):
            with pytest.raises(WrongCluster):
                write(foreign)
        write(etcd_token(int(number), "scheduler", 1, incarnation=2))


@pytest.mark.parametrize("revision", [0, -1, "", None, 2.5])
def test_a_missing_key_gives_no_token(revision):
    with pytest.raises(ValueError, match="int"):
        etcd_token(7, "scheduler", revision)
