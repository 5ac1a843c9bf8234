"""Three limits that jepsen/README.md explains are excused, and the situations next to them are still reported."""

import pytest

from fencepost.base.units import SECOND
from fencepost.jepsen.invariants.outbox.losses import TrueLosses
from fencepost.jepsen.invariants.outbox.waiting import hanging_calls, waits_for_probe
from fencepost.jepsen.proof.faults.forgetting import insert, is_taken
from fencepost.jepsen.proof.stage import Stage
from fencepost.jepsen.sim.table import SOURCE
from fencepost.jepsen.sim.world import World
from fencepost.outbox.state.codec import Command
from fencepost.outbox.state.loss_table import CommandLoss, LossStatus, Lost
from fencepost.outbox.state.record import CommandRecord


def command(effect: str, error: str = "") -> CommandRecord:
    return CommandRecord("id", "keyed", effect, "", b"{}", b"", 1, 1, 1, error=error)


REFUND, FAILED_REFUND = command("refund"), command("refund", "busy")
CREDIT, FAILED_CREDIT = command("credit"), command("credit", "busy")


@pytest.mark.parametrize(
    ("waiting", "hanging", "failures", "concurrency", "is_excused"),
    [
        pytest.param(FAILED_REFUND, [FAILED_REFUND], 2, 2, True, id="a retry behind a retry"),
        pytest.param(REFUND, [REFUND], 5, 2, True, id="first attempts at an effect that keeps failing"),
        pytest.param(FAILED_REFUND, [FAILED_REFUND] * 3, 5, 4, True, id="three of four calls hang"),
        pytest.param(FAILED_REFUND, [FAILED_REFUND] * 2, 5, 4, False, id="there is room for another probe"),
        pytest.param(REFUND, [FAILED_REFUND], 4, 2, False, id="a first attempt after a few failures"),
        pytest.param(FAILED_REFUND, [REFUND], 4, 2, False, id="the hanging call is not a probe"),
        pytest.param(CREDIT, [FAILED_REFUND], 5, 2, False, id="a healthy effect"),
        pytest.param(FAILED_CREDIT, [FAILED_REFUND], 5, 2, False, id="a retry of another effect"),
    ],
)
def test_only_a_command_that_is_likely_to_fail_may_wait_for_a_hanging_probe(
    waiting, hanging, failures, concurrency, is_excused
) -> None:
    assert waits_for_probe(waiting, hanging, [FAILED_REFUND] * failures, concurrency) == is_excused


def test_call_counts_as_hanging_only_from_half_a_second_until_the_leader_gives_it_up() -> None:
    with World(1, 1) as world:
        world.start_all()
        leader, resource = world.elect(), world.resources["ledger"]
        first = world.client().submit("first")
        world.run_until(lambda: first.done)
        resource.hang()
        world.client().submit("order")
        world.run_until(lambda: leader.resources["ledger"].under_way)
        world.run_for(SECOND // 4)
        assert hanging_calls(leader, "ledger", world.now_ns) == []
        world.run_for(SECOND // 2)
        assert [each.operation_id for each in hanging_calls(leader, "ledger", world.now_ns)] == ["order"]
        world.run_for(resource.settings.patience_ns - SECOND // 2)
        assert resource.expects("order")
        assert hanging_calls(leader, "ledger", world.now_ns) == []


def test_client_gets_addresses_only_if_it_was_given_and_has_discovered_no_member() -> None:
    with World(1, 1) as world:
        client = Stage(world).pipelining_client()
        client.submit(Command("order", "ledger", "credit", "", b"{}"))
        endpoints = client._engine.endpoints
        endpoints.target = endpoints.learn("client-of-n2:1", "")
        del endpoints._by_address["client-of-n1:1"]  # A client that forgets a given address is at fault.
        assert not client.replace_removed_endpoints(["n1", "n3"])
        assert not client.replace_removed_endpoints(["n2", "n3"])
        assert [each.address for each in endpoints] == ["client-of-n2:1"]
        assert client.replace_removed_endpoints(["n3"])
        assert [each.address for each in endpoints] == ["client-of-n2:1", "client-of-n3:1"]


@pytest.mark.parametrize("name", ["delivered", "waiting", "by an operator"])
def test_cancellation_from_before_the_backup_may_not_be_listed(name):
    with World(1, 1, source=True) as world:
        stage, database = Stage(world), world.database
        world.start_all()
        leader = world.elect()
        insert(stage, "delivered", due_ns=leader.loop.cluster_time_ns() + 60 * SECOND)
        database.cancel("delivered", in_time=False)
        assert is_taken(world, database, "delivered")
        database.cancel("waiting", in_time=False)
        database.cancelled["by an operator"] = False
        database.restore(database.backup())
        loss = CommandLoss(1, Lost.CANCELLATION, name, SOURCE, LossStatus.OPEN, 0)
        assert not TrueLosses(stage.properties.ledger)._has_happened(leader.machine, loss)
