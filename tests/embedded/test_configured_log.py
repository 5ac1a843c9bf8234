"""A ``Node`` whose file has ``[log]``, and deliveries on a node that has no log."""

from contextlib import ExitStack

import pytest

from fencepost import Client, ConfigurationError, Log, Node
from fencepost.server.config.cluster_files import client_address, node_tables
from fencepost.testing.cluster.local import free_peer_addresses

from ..server.config_helpers import BOOKS, LEDGER
from ..waiting import eventually_async
from .log.targets import Target


@pytest.fixture
def peer():
    with ExitStack() as stack:
        yield free_peer_addresses(["n1"], reserved=stack)["n1"]


@pytest.fixture
def file_with(tmp_path, peer):
    def write(tables):
        (tmp_path / "n1.toml").write_text(node_tables("c", "n1", peer, client_address(peer), {}) + tables)
        return tmp_path / "n1.toml"

    return write


@pytest.mark.slow
@pytest.mark.parametrize("limit", ['max_bytes = "1B"', 'max_age = "1ms"'])
async def test_a_node_runs_its_files_log_within_its_limits(file_with, peer, tmp_path, limit):
    target = Target(kind=dict)
    async with Node(file_with(f"[log]\n{limit}"), outbox=target.outbox), Client([client_address(peer)]) as client:
        await client.log().append(b'{"a": 1}')

        async def is_gone():
            return (await client.log().info()).first == 2 and target.taken

        await eventually_async(is_gone)
    assert [each.data for each in target.taken.values()] == [{"a": 1}]
    assert (tmp_path / "n1" / "records.db").exists()


def test_a_second_log_is_refused_with_the_path_that_keeps_the_records(file_with, tmp_path):
    with pytest.raises(ConfigurationError, match=r"has \[log\], but the program passes a machine") as refused:
        Node(file_with("[log]"), Log("other.db"))
    assert f"Log('{tmp_path}/n1/records.db', ...)" in refused.value.next_step


async def test_a_files_delivery_without_a_log_is_refused_before_anything_is_written(file_with, tmp_path):
    with pytest.raises(ConfigurationError) as refused:
        await Node(file_with(LEDGER + BOOKS)).__aenter__()
    assert "deliveries.books: this node runs no log" in refused.value.tried[0]
    assert not (tmp_path / "n1").exists()


@pytest.mark.slow
async def test_a_files_delivery_may_name_the_programs_effect_and_log(file_with, tmp_path):
    target, log = Target(kind=dict, delivery={"prefix": "none"}), Log(tmp_path / "own.db")
    file = file_with('[deliveries.all]\nresource = "target"\neffect = "target"')
    async with Node(file, log, outbox=target.outbox):
        await log.append(b"{}")
        await eventually_async(lambda: target.taken)
    assert [each.split(":")[1] for each in target.taken] == ["all"]


@pytest.mark.slow
async def test_a_single_node_refuses_an_outbox_with_deliveries(tmp_path, peer):
    with pytest.raises(ConfigurationError, match="has the deliveries target, and this node has no Log"):
        await Node.single(tmp_path / "data", outbox=Target().outbox, address=peer, http=False).__aenter__()
