"""Runs one node of the bank. The data stays in ./data, and the ids keep a second run from moving any money."""

import asyncio
from pathlib import Path

from bank import Deposit, Withdraw, balance, is_settled, machine, outbox

from fencepost import CommandFailed, Node, NodeSettings

SETTINGS = NodeSettings(
    cluster_id="bank", node_id="n1", data_dir="data/n1", peer="127.0.0.1:7021", client="127.0.0.1:7121"
)


async def main() -> None:
    async with Node(SETTINGS, machine(Path("data/n1.db")), outbox=outbox) as node:
        await node.propose(Deposit("ada", 100), id="deposit")
        for cents, to in [(30, "bob"), (50, "closed-shop")]:
            applied = await node.propose(Withdraw("ada", cents, to), id=f"to-{to}")
            try:
                print(f"{cents} cents to {to}:", await applied.commands[0].result())
            except CommandFailed:
                print(f"{cents} cents to {to}: declined")
        while not await node.read(is_settled):  # noqa: ASYNC110 - no handle waits for the refund, so poll
            await asyncio.sleep(0.01)
        print("ada has", await node.read(lambda db: balance(db, "ada")), "cents")


if __name__ == "__main__":
    asyncio.run(main())
