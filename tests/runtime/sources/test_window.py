"""The limits on unfinished commands, at their real sizes."""

import pytest

from fencepost.raft.outbox.record import CommandRecord
from fencepost.runtime.sources import window
from fencepost.runtime.sources.table import Row


class Backlog:
    """A fake cluster in which commands never finish if their lane starts with "stuck". All others finish at once."""

    def __init__(self):
        self.lanes = []
        self.window = window.Window(self.pending, self.unfinished)

    async def pending(self, resource):
        stuck = await self.unfinished(resource, range(len(self.lanes)))
        return [CommandRecord("", resource, "charge", self.lanes[index], b"{}", b"", index, 1, 1) for index in stuck]

    async def unfinished(self, resource, indexes):
        return [index for index in indexes if self.lanes[index].startswith("stuck")]

    async def relay(self, lanes, payload="{}"):
        rows = await self.window.admit([Row(0, 0, "", "cards", "charge", lane, payload) for lane in lanes])
        for row in rows:
            self.window.add(row, len(self.lanes))
            self.lanes.append(row.lane)
        return len(rows)


@pytest.fixture
def backlog(monkeypatch):
    monkeypatch.setattr(window, "_PATIENCE_S", 0)
    monkeypatch.setattr(window, "_REFILL_S", 0)
    return Backlog()


@pytest.mark.parametrize("order", [list, sorted], ids=["interleaved", "one after another"])
async def test_a_working_lane_may_use_its_whole_limit_of_unfinished_commands_although_others_are_stuck(backlog, order):
    await backlog.relay(order(f"stuck {number % 15}" for number in range(22_000)))
    assert not await backlog.window.resume()
    for expected in (8, 128, 2000, 2000):
        assert await backlog.relay(["working"] * 2001) == expected
        assert await backlog.window.resume()


async def test_resource_resumes_although_most_of_its_unfinished_commands_are_stuck(backlog):
    weighs_100 = " " * 99 * window.COMMAND_BYTES
    await backlog.relay([f"stuck {number}" for number in range(150)], weighs_100)
    assert await backlog.relay([""] * 60, weighs_100) == 50
    assert list(backlog.window.paused) == ["cards"]
    assert await backlog.window.resume()


@pytest.mark.parametrize(("lanes", "limit"), [(["stuck"], 2000), ([f"stuck {n}" for n in range(25_000)], 20_000)])
async def test_new_leader_relays_nothing_while_unfinished_commands_are_at_the_limit(backlog, lanes, limit):
    rows = lanes * (25_000 // len(lanes))
    assert await backlog.relay(rows) == limit
    backlog.window = window.Window(backlog.pending, backlog.unfinished)
    assert await backlog.relay(rows[-100:]) == 0


async def test_a_long_lane_that_was_submitted_directly_leaves_room_for_other_lanes(backlog):
    backlog.lanes = ["stuck"] * 30_000
    assert await backlog.relay(["working"] * 100) == 100
