"""The operator who ends the hold that follows a restore or a forced recovery."""

from ...base.units import MILLISECOND, SECOND
from ..invariants import PropertyViolated
from ..sim.users.clients import Client
lazy from ..sim.users.jobs import Job
lazy from ..sim.world import World

AGAIN_NS = 100 * MILLISECOND
RELEASED_WITHIN_NS = 60 * SECOND


class Releaser:
    """Follows the printed remedy, whatever fails meanwhile, until the leader of this incarnation is released."""

    def __init__(self, world: World, after_ns: int = 0) -> None:
        self._world, self._incarnation = world, world.incarnation
        self._client = Client(world, f"releaser{world.incarnation}")
        self._has_asked = self.is_done = False
        self.jobs: list[Job] = []
        world.later(after_ns, self._go_on)

    def _go_on(self) -> None:
        world, client = self._world, self._client
        if world.incarnation != self._incarnation:
            client.abandon()
            return
        if leader := world.leader():
            if not self._has_asked and any(
                each.token.incarnation == leader.directory.incarnation for each in leader.machine.tokens.values()
            ):
                raise PropertyViolated("hold", f"{leader.name} has claimed a resource before the release")
            if not leader.directory.identity.is_held:
                self.is_done = True
                return
            if client.job is None:
                self._has_asked = True
                self.jobs.append(client.call("cluster.release", at=leader.name, once=True))
        world.later(AGAIN_NS, self._go_on)


def release(world: World) -> None:
    """Run the world until its cluster is released."""
    releaser = Releaser(world)
    world.run_until(lambda: releaser.is_done, within_ns=RELEASED_WITHIN_NS, what="the release")
