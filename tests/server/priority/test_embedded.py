"""A priority in the settings of an embedded node."""

from dataclasses import replace

import pytest

from fencepost import SqliteMachine
from fencepost.testing import Cluster

from ...waiting import eventually_async

pytestmark = pytest.mark.endure


def insert(db, context, number: int) -> None:
    db.execute("INSERT INTO numbers VALUES (?)", [number])


class WithFavourite(Cluster):
    favourite = ""

    def settings_of(self, name):
        return replace(super().settings_of(name), priority=int(name == self.favourite))


async def test_a_restarted_node_with_a_priority_takes_over():
    async def leads():
        return await cluster.leader() == cluster.favourite

    def machine(path):
        return SqliteMachine(path, schema="CREATE TABLE numbers (n)", apply=insert)

    async with WithFavourite(machine=machine) as cluster:
        cluster.favourite = await cluster.follower()
        await cluster.restart(cluster.favourite)
        await cluster.nodes[await cluster.leader()].propose(1)
        await eventually_async(leads, within_s=90, interval_s=0.2)
        await cluster.nodes[cluster.favourite].propose(2)
