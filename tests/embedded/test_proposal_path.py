"""A proposal is served by the rooms of the machine, and calls no code of the outbox or its sources."""

import sys
from contextlib import contextmanager
from traceback import walk_stack

import pytest

from fencepost import Log
from fencepost.testing import Cluster, simulate

from ..machines.disk.support import pass_time

pytestmark = pytest.mark.slow

OF_THE_OUTBOX = ("fencepost.outbox.", "fencepost.sources.")
STAGES = {
    *("LogClient.append", "Node.propose", "LocalConnection.flush", "Authorized.propose"),
    *("Waiters._decide", "Frames.before_turn_ends"),
}
"""Where the event loop takes up a proposal, on its way to the log and back. Timers and observers run beside these."""


@contextmanager
def entered():
    """Collects the functions that the stages call on this thread, however indirectly."""
    found = set()

    def trace(frame, event, _):
        if event == "call" and any(each.f_code.co_qualname in STAGES for each, _ in walk_stack(frame)):
            found.add(f"{frame.f_globals.get('__name__')}:{frame.f_code.co_qualname}")

    sys.setprofile(trace)
    try:
        yield found
    finally:
        sys.setprofile(None)


class Counter:
    total = 0

    def apply(self, index: int, term: int, amount: int) -> int:
        self.total += amount
        return self.total

    def snapshot(self):
        return [b"%d" % self.total]

    def restore(self, chunks):
        self.total = int(b"".join(chunks))


async def append(cluster, name):
    await cluster.machines[name].append(b"record", id=name)


async def propose(cluster, name):
    await cluster.nodes[name].propose(1, id=name)


def traced(write, **options):
    """What is called while each node, and so the leader and both followers, makes one write."""

    async def main():
        async with Cluster(**options) as cluster:
            await cluster.leader()
            await pass_time(1)
            with entered() as found:
                for name in cluster.nodes:
                    await write(cluster, name)
            return found

    return simulate(main(), seed=1)


@pytest.mark.parametrize(("machine", "write"), [(lambda path: Log(path), append), (Counter, propose)])
def test_proposal_passes_no_room_of_the_outbox(machine, write):
    found = traced(write, machine=machine)
    assert {f"fencepost.machines.proposals:ProposalService.{name}" for name in ("propose", "applied")} <= found
    assert STAGES - {"LogClient.append"} <= {name.partition(":")[2] for name in found}
    assert {name for name in found if name.startswith(OF_THE_OUTBOX)} == set()
