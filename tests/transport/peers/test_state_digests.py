"""State digests go only to peers that support them, because an earlier version would close the connection."""

from __future__ import annotations

from typing import Any

import pytest
from msgspec import structs

from fencepost.raft.core.messages import StateDigest, TimeoutNow
from fencepost.transport.peers import identities
from fencepost.transport.peers import port as peer_port
from fencepost.transport.wire import handshake

from ..peer_world import SocketCluster

DIGEST = StateDigest(1000, [])
AFTER = TimeoutNow(7)


@pytest.fixture
def earlier(monkeypatch: pytest.MonkeyPatch) -> None:
    """Make n2 omit support for digests from its handshake, as an earlier version does."""
    hello, welcome = handshake.hello_to_peer, handshake.welcome_to_peer

    def said(body: Any, node_id: str) -> Any:
        return structs.replace(body, state_digests=False) if node_id == "n2" else body

    monkeypatch.setattr(
        identities, "hello_to_peer", lambda local, *args, **kwargs: said(hello(local, *args, **kwargs), local.node_id)
    )
    monkeypatch.setattr(peer_port, "welcome_to_peer", lambda local: said(welcome(local), local.node_id))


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


@pytest.mark.usefixtures("earlier")
async def test_older_peer_receives_everything_but_digests() -> None:
    assert await exchange() == {"n2": [AFTER], "n3": [DIGEST, AFTER]}
