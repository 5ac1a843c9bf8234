"""Runs a node with a Log, and an application of the `eventsourcing` package on it. The data stays in ./data."""

import asyncio
from uuid import UUID

from eventsourcing.application import Application
from eventsourcing.domain import Aggregate, event
from eventsourcing.persistence import IntegrityError

from fencepost import Log, Node, NodeSettings

PEER, CLIENT = "127.0.0.1:7071", "127.0.0.1:7171"


class Account(Aggregate):
    def __init__(self, cents: int) -> None:
        self.cents = cents

    @event("Changed")
    def change(self, cents: int) -> None:
        if self.cents + cents < 0:
            raise ValueError("the account would be overdrawn")
        self.cents += cents


class Bank(Application[UUID]):
    def account(self, id: UUID) -> Account:
        return self.repository.get(id)


def spend_twice() -> None:
    with Bank(env={"PERSISTENCE_MODULE": "log_store", "FENCEPOST_ENDPOINTS": CLIENT}) as bank:
        ada, bob = Account(500), Account(0)
        bank.save(ada, bob)
        outdated = bank.account(ada.id)
        ada.change(-400)
        bob.change(400)
        bank.save(ada, bob)  # This is one append to two streams.
        outdated.change(-400)
        try:
            bank.save(outdated)
        except IntegrityError:
            print("the second withdrawal was refused")
        print(f"ada has {bank.account(ada.id).cents}, and bob has {bank.account(bob.id).cents}")


async def main() -> None:
    settings = NodeSettings(cluster_id="events", node_id="n1", data_dir="data/n1", peer=PEER, client=CLIENT)
    async with Node(settings, Log("data/n1.db")):
        await asyncio.to_thread(spend_twice)


if __name__ == "__main__":
    asyncio.run(main())
