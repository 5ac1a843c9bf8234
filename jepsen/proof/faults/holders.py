"""Faults of the client processes that hold scopes. Only plans that run such processes include these faults."""

from ....base.units import MILLISECOND
from ...sim.node import SimNode
from ...sim.users.holders import HolderProcess
from ..contenders import SCOPES
from ..stage import Stage
from .kind import kind, lasting, number, one_of, share

_PICK = number("pick", 0, 999)


def _set_for(stage: Stage, holder: HolderProcess, name: str, value: float, for_ns: int) -> None:
    setattr(holder, name, value)
    stage.later(for_ns, setattr, holder, name, 0)


@kind("holder.pause", _PICK, share("ttls", 0.7, 3.0), weight=2)
def pause(stage: Stage, holder: HolderProcess, ttls: float) -> None:
    holder.process.pause()
    stage.later(int(ttls * stage.contenders.ttl_ns), holder.process.resume)


@kind("holder.kill", _PICK)
def kill(stage: Stage, holder: HolderProcess) -> None:
    holder.kill()
    stage.contenders.add()


@kind("holder.replies-lost", _PICK, share("loss", 0.4, 1.0), lasting(500, 6000))
def replies_lost(stage: Stage, holder: HolderProcess, loss: float, for_ns: int) -> None:
    _set_for(stage, holder, "reply_loss", loss, for_ns)


@kind("holder.replies-late", _PICK, number("delay_ms", 50, 900), lasting(1000, 8000))
def replies_late(stage: Stage, holder: HolderProcess, delay_ms: int, for_ns: int) -> None:
    _set_for(stage, holder, "reply_delay_ns", delay_ms * MILLISECOND, for_ns)


@kind("holder.requests-repeated", _PICK, share("ttls", 0.2, 2.0), lasting(1000, 8000))
def requests_repeated(stage: Stage, holder: HolderProcess, ttls: float, for_ns: int) -> None:
    """Requests arrive twice. In practice, a request on an abandoned connection can arrive after its own retry."""
    _set_for(stage, holder, "echo_ns", int(ttls * stage.contenders.ttl_ns), for_ns)


@kind("holder.drift", _PICK, one_of("ppm", -5000, -5000, 5000, 100_000))
def drift(stage: Stage, holder: HolderProcess, ppm: int) -> None:
    """A holder's clock drifts. A slow clock is the dangerous case, because the holder then overestimates how long its
    lease lasts. If the leader's clock drifts too, the difference nears the 1% that leases tolerate.
    """
    holder.clock.set_rate(ppm)


@kind("holder.herd", _PICK, number("size", 10, 40), weight=0.5)
def herd(stage: Stage, holder: HolderProcess, size: int) -> None:
    for _ in range(size):
        stage.contenders.contend(holder, SCOPES[0], briefly=True)


@kind("holder.resign", one_of("scope", *SCOPES))
def resign(stage: Stage, leader: SimNode, scope: str) -> bool:
    stage.other_client().call("scope.resign", at=leader.name, scope=scope)
    return scope in leader.lease_machine.state.holders


@kind("holder.leader-replaced", lasting(3000, 8000))
def leader_replaced(stage: Stage, leader: SimNode, for_ns: int) -> None:
    """Isolate the leader from its peers, which elect a successor at once. Holders can still reach the old leader."""
    stage.cut_for(for_ns, stage.links_of(leader.name))
    for node in stage.world.up():
        if node is not leader:
            leader.process.loop.call_soon(leader.loop.unreachable, node.name)
            node.process.loop.call_soon(node.loop.peer_down, leader.name)


@kind("holder.restore", lasting(1000, 8000), weight=0.5)
def restore(stage: Stage, for_ns: int) -> None:
    """Restore the cluster from a backup at the very end of the run, after all other checks."""
    stage.contenders.restore_after_ns = for_ns
