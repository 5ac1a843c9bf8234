"""Downloads a backup from a simulated node, and loads it into a state machine."""

from fencepost.jepsen.sim.registers import Registers
from fencepost.machines.shared_log import state_machines
from fencepost.outbox.state.machine import OutboxMachine
from fencepost.raft.node.apply.machines import Applier

from ..world import SimNode, World


def draw(world: World, node: SimNode, session: str) -> bytes:
    pieces: list[bytes] = []
    while True:
        part = world.reply(node, "snapshot.next", session=session, sequence=len(pieces))
        pieces.append(part["data"])
        if part["last"]:
            world.reply(node, "snapshot.end", session=session)
            return b"".join(pieces)


def state_of(contents: bytes, last_index: int) -> OutboxMachine:
    machine = OutboxMachine()
    applier = Applier(state_machines(machine, Registers()))
    applier.adopt(applier.prepare([contents]), last_index)
    return machine
