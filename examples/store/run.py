"""Runs three nodes of the store in one process, and counts its own runs. The data stays in ./data."""

import asyncio
from pathlib import Path

from store import Swap, get, machine

from fencepost import Node, NodeSettings, ProposalRejected

PEERS = {"n1": "127.0.0.1:7011", "n2": "127.0.0.1:7012", "n3": "127.0.0.1:7013"}
CLIENTS = {"n1": "127.0.0.1:7111", "n2": "127.0.0.1:7112", "n3": "127.0.0.1:7113"}


def node(name: str) -> Node[Swap, None]:
    others = {peer: address for peer, address in PEERS.items() if peer != name}
    settings = NodeSettings(
        cluster_id="store", node_id=name, data_dir=f"data/{name}", peer=PEERS[name], client=CLIENTS[name], peers=others
    )
    return Node(settings, machine(Path(f"data/{name}.db")))


async def main() -> None:
    async with node("n1") as first, node("n2") as second, node("n3") as third:
        runs = await first.read(lambda db: get(db, "runs"))
        await second.propose(Swap("runs", runs, str(int(runs or 0) + 1)))
        try:
            await third.propose(Swap("runs", runs, "too late"))
        except ProposalRejected as error:
            print("rejected:", error.message)
        # The whole cluster stops, so the leader should not wait for a successor.
        await asyncio.gather(*(each.close(hand_over=False) for each in (first, second, third)))


if __name__ == "__main__":
    asyncio.run(main())
