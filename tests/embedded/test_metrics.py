"""The metrics of the application's machine."""

import re

import pytest
from prometheus_client.parser import text_string_to_metric_families

from fencepost import ProposalRejected
from fencepost.server.http.metrics import scrape
from fencepost.testing import Cluster

from ..deploy.files import alerts, dashboard_queries
from ..machines.disk.support import simulated
from ..machines.sqlite.support import add, make


class Picky:
    def apply(self, index: int, term: int, command: str) -> None:
        if command.startswith("INSERT"):
            raise ProposalRejected("taken")

    def snapshot(self):
        return []

    def restore(self, chunks):
        pass


def metrics(node):
    return {
        sample.name.removeprefix("fencepost_machine_") + sample.labels.get("file", ""): sample.value
        for family in text_string_to_metric_families(scrape(node._started.server)[0].decode())
        for sample in family.samples
    }


@pytest.mark.parametrize("machine", [Picky, make])
@simulated
async def test_proposals_rejections_and_reads_are_counted_but_no_replay(machine):
    async with Cluster(1, machine=machine) as cluster:
        for _ in range(2):
            node = cluster.nodes[await cluster.leader()]
            await node.read(lambda *view: None)
            await node.propose(add(1))
            await node.propose(add(2))
            with pytest.raises(ProposalRejected):
                await node.propose("INSERT INTO t VALUES (1, 1)")
            found = metrics(node)
            names = ("proposals_total", "rejections_total", "reads_total", "apply_seconds_count")
            assert [found[name] for name in names] == [3, 1, 1, 3 if machine is Picky else 6]  # With trials.
            await cluster.restart()


@simulated
async def test_a_sqlite_machine_exports_its_sizes_and_every_series_that_is_shown():
    async with Cluster(1, machine=make) as cluster:
        node = cluster.nodes[await cluster.leader()]
        await node.propose(add(1, 100_000))
        found = metrics(node)
        assert found["file_bytesdatabase"] == (cluster.folder / "n1.state").stat().st_size
        assert found["file_byteswal"] > 100_000
        shown = set(re.findall(r"fencepost_machine_(\w+)", " ".join([*alerts().values(), *dashboard_queries()])))
        assert shown - found.keys() == {"file_bytes"}
