"""Leaders deliver a follow-up each time a command ends, across failovers, restores and configuration reloads."""

import json

import pytest

from fencepost import OnEnd, Permanent
from fencepost.jepsen.sim.node import DATA_DIRECTORY
from fencepost.outbox.dispatch.follow_ups import FollowUps
from fencepost.outbox.requests import Wait
from fencepost.outbox.resource import Guarantee
from fencepost.storage.backup.forced_recovery import force_recovery, recovered_configuration

from ...storage.unheld import as_if_never_held
from ...world import ResourceSpec, World

TARGET = OnEnd("shop", "settle")
ON_END = {("ledger", "credit"): TARGET}


def shop(guarantee=Guarantee.FENCED, *, on_end=ON_END):
    world = World(ResourceSpec(), ResourceSpec("shop", ("settle",), guarantee=guarantee))
    world.on_end = on_end
    return world


def delivered(world, node):
    """The command and state of each follow-up that took effect."""
    payloads = [json.loads(node.record(name).payload) for _, name in world.specs[1].store.effects]
    return [(each["command_id"], each["state"]) for each in payloads]


def end_without_enqueuing(world, leader):
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(FollowUps, "enqueue", lambda self: None)
        world.done(leader, "a")
        world.settle_log()


def test_next_leader_delivers_a_follow_up_that_the_old_leader_had_not_yet_enqueued():
    with shop() as world:
        old = world.lead("n1")
        end_without_enqueuing(world, old)
        [link] = world.reply(old, "command.get", id="a", consistency="stale")["follow_ups"]
        world.kill("n1")
        new = world.active_leader()
        world.settle()
        follow_up = world.reply(new, "command.get", id=link["id"])
        assert (link["ending"], follow_up["follows"], delivered(world, new)) == ("succeeded", "a", [("a", "succeeded")])
        world.check_equal()


def test_command_cancelled_before_activation_gets_a_follow_up():
    with shop() as world:
        for node in world.nodes.values():
            node.resources["ledger"].hang_claims = True
        leader = world.leader()
        world.done(leader, "a", wait=Wait.COMMITTED)
        world.reply(leader, "command.cancel", id="a")
        world.until(lambda: delivered(world, leader) == [("a", "cancelled")])
        assert "ledger" not in leader.machine.tokens


def test_new_follow_up_definitions_apply_to_commands_that_end_afterwards():
    with shop(on_end={}) as world:
        leader = world.lead("n1")
        for name, on_end in (("before", {}), ("during", ON_END), ("after", {})):
            world.on_end = on_end
            leader.reload("ledger")
            world.done(leader, name)
        world.settle()
        assert delivered(world, leader) == [("during", "succeeded")]


def test_leader_keeps_follow_up_definitions_of_a_resource_that_it_lacks():
    with shop() as world:
        world.lead("n1")
        world.nodes["n2"].reload("ledger", remove=True)
        world.advance(0.1)
        leader = world.lead("n2")
        world.advance(0.1)
        assert (list(leader.resources), leader.machine.on_end) == (["shop"], ON_END)


def test_command_whose_effect_was_removed_still_gets_its_follow_up():
    with shop() as world:
        leader = world.lead("n1")
        world.reply(leader, "resource.pause", name="ledger")
        world.submit(leader, "a", wait=Wait.COMMITTED)
        world.specs[0]._effects = ("renamed",)
        leader.reload("ledger")
        world.until(lambda: leader.effects.status()["ledger"].effects == ["renamed"])
        world.advance(0.1)
        world.reply(leader, "command.cancel", id="a")
        world.until(lambda: delivered(world, leader) == [("a", "cancelled")])


def test_follow_up_from_backup_is_not_repeated_at_naked_resource():
    with shop(Guarantee.NAKED) as world:
        old = world.lead("n1")
        end_without_enqueuing(world, old)
        world.kill("n3")
        world.until(lambda: delivered(world, old))
        world.kill("n1")
        world.kill("n2")
        force_recovery(DATA_DIRECTORY, lambda _: recovered_configuration("n3", {}, ()), disk=world.hosts["n3"].disk)
        as_if_never_held(world.hosts["n3"].disk, DATA_DIRECTORY)
        world.start("n3")
        new = world.active_leader()
        world.advance(1)
        [link] = world.reply(new, "command.get", id="a")["follow_ups"]
        assert (link["state"], delivered(world, new)) == ("in-doubt", [("a", "succeeded")])


def test_command_gets_its_follow_up_even_if_its_resource_is_removed_while_it_runs():
    with shop() as world:
        leader = world.lead("n1")
        ledger = leader.resources["ledger"]
        ledger.hold_after = True
        world.done(leader, "a", wait=Wait.COMMITTED)
        world.until(lambda: ledger.held)
        leader.reload("ledger", remove=True)
        world.advance(0.1)
        ledger.release()
        world.settle()
        assert delivered(world, leader) == [("a", "succeeded")]


def test_follow_up_is_not_shown_as_redrivable_once_a_newer_ending_is_delivered():
    def refuses_at_first():
        calls = []

        def effect(attempt):
            calls.append(attempt)
            if len(calls) == 1:
                raise Permanent("HTTP 404")
            return b"1"

        return effect

    specs = ResourceSpec(effects={"credit": refuses_at_first()}), ResourceSpec("shop", {"settle": refuses_at_first()})
    world = World(*specs)
    world.on_end = ON_END
    with world:
        leader = world.active_leader()
        world.done(leader, "a")
        world.settle()
        [link] = world.reply(leader, "command.get", id="a")["follow_ups"]
        assert world.reply(leader, "command.get", id=link["id"])["redrivable"]
        world.reply(leader, "command.redrive", id="a")
        world.until(lambda: delivered(world, leader) == [("a", "succeeded")])
        assert "newer ending" in str(world.error(leader, "command.redrive", id=link["id"]))
        assert not world.reply(leader, "command.get", id=link["id"])["redrivable"]
