"""When a reload may replace a resource's adapter."""

import pytest

from fencepost.outbox.requests import Wait

from ...world import World


@pytest.mark.parametrize("leads_again", [False, True])
def test_a_reload_waits_for_a_call_of_an_earlier_term(leads_again):
    with World() as world:
        node = world.lead("n1")
        old = node.resources["ledger"]
        old.hold_before = True
        world.done(node, "a", wait=Wait.COMMITTED)
        world.until(lambda: old.held)
        old.hold_before = False
        if leads_again:
            world.reelect(node)
        else:
            world.isolate("n1")
            world.active_leader(other_than="n1")
            world.heal()

        node.reload("ledger")
        world.advance(0.5)
        assert (old.running, node.leads) == (1, leads_again)
        assert node.resources["ledger"] is old

        old.release()
        world.until(lambda: node.resources["ledger"] is not old)
        world.settle()
        world.check_store()
