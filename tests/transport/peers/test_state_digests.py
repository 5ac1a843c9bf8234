"""State digests reach every peer, in order with other messages."""

from typing import Any

from fencepost.raft.core.messages import StateDigest, TimeoutNow

from ..peer_world import SocketCluster

DIGEST = StateDigest(1000, [])
AFTER = TimeoutNow(7)


async def exchange() -> dict[str, list[Any]]:
    """Send the same messages from n1 to n2 and n3, and return what each receives."""
    async with SocketCluster() as cluster:
        await cluster.connected()
        for peer in ("n2", "n3"):
            for message in (DIGEST, AFTER):
                cluster.transport("n1").send(peer, message)
        handlers = cluster.handlers
        await cluster.until(lambda: all(AFTER in handlers[peer].of("n1") for peer in ("n2", "n3")), "both hear n1")
        return {peer: handlers[peer].of("n1") for peer in ("n2", "n3")}


async def test_current_peer_receives_digests() -> None:
    assert await exchange() == {"n2": [DIGEST, AFTER], "n3": [DIGEST, AFTER]}
