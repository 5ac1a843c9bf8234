"""One node is recovered by force while the old cluster still has a leader. The fence rejects the old leader."""

from fencepost.base.token import FencingToken
from fencepost.jepsen.sim.node import DATA_DIRECTORY
from fencepost.jepsen.sim.settings import NetworkSettings
from fencepost.storage.backup.forced_recovery import force_recovery, recovered_configuration

from .observers import SECOND, running_world

CALM = NetworkSettings(tail=0.0, encoded=0.0)


def test_fence_refuses_old_incarnation_and_accepts_new() -> None:
    with running_world(network=CALM) as world:
        old = world.elect()
        name = next(other for other in world.names if other != old.name)
        world.client().submit("before", payload=b'{"x":1}')
        world.run_for(2 * SECOND)
        world.kill(name)
        host = world.hosts[name]
        force_recovery(
            DATA_DIRECTORY,
            lambda prospect: recovered_configuration(prospect.identity.node_id, {}, ()),
            disk=host.disk,
            entropy=host.chance.randbytes,
        )
        world.start(name)
        world.run_until(lambda: (node := world.hosts[name].node) and node.effects.acting)
        world.client().call("cluster.release", at=name)
        world.run_until(lambda: world.node(name).active)
        new = world.node(name)
        assert (new.directory.incarnation, old.directory.incarnation) == (2, 1)
        assert old.leads, "it still has a majority of the old voters"
        # Whichever node receives a command, the old leader can no longer execute it.
        at = old.raft.current_term
        for number, asked in enumerate(world.names):
            world.client().submit(f"after-{number}", payload=b'{"x":1}', at=asked)
        world.run_for(3 * SECOND)
        [store] = [outside.store for outside in world.resources.values()]
        refused = [row for row in store.refusals if row.token == FencingToken(1, at)]
        assert refused
        assert {row.holder.split("/")[0] for row in refused} == {old.name}
        assert store.fences["ledger"].token == FencingToken(2, new.raft.current_term)
        late = [row for row in store.operations if row.operation_id.startswith("after")]
        assert {row.token.incarnation for row in late} == {2}
        # The two clusters stay separate.
        assert new.raft.configuration.voters == (name,)
        assert name not in {old.raft.leader, old.name}
