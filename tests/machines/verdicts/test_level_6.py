"""Below feature level 7, the members may include nodes of release 0.6.0."""

import asyncio

import pytest

from fencepost.api.handlers.levels import FeatureLevels
from fencepost.raft.core.entry import EntryKind
from fencepost.raft.node.apply.digests import POINT_ENTRIES
from fencepost.server import assembly

from ..disk.support import pass_time, simulated
from .support import Stores, corrected, stock

pytestmark = pytest.mark.slow


@simulated
async def test_digests_stay_comparable_with_those_of_0_6_0_even_on_a_copy(monkeypatch):
    monkeypatch.setattr(assembly, "FeatureLevels", lambda *a, **k: FeatureLevels(*a, **k | {"initial_level": 6}))
    fleet = Stores(corrected, corrected, corrected)
    for name in fleet.names:
        fleet.programs[name] = fleet.release(corrected, digest=lambda db: repr(stock(db)).encode())
    async with fleet:
        await fleet.transfer_leadership("n1")
        await fleet.nodes["n3"].propose("tea")
        await fleet.nodes["n3"].snapshot()
        await fleet.stop("n3")
        for file in fleet.folder.glob("n3.state*"):
            file.unlink()
        await fleet.start("n3")
        await fleet.copied("n3")
        await asyncio.gather(*(fleet.nodes["n1"].propose("tea") for _ in range(POINT_ENTRIES)))
        await pass_time(1)
        ledgers = [node._started.server.divergence.ledger for node in fleet.nodes.values()]
        assert [each.own(POINT_ENTRIES)[EntryKind.EMBEDDED][0] for each in ledgers] == [1, 1, 1]
