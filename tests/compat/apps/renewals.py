"""A machine in memory that enqueues commands, written against fencepost 0.9.0. It runs in the folder of its node.

python renewals.py fill KEPT        works, and says on stdout what the node has; KEPT is "snapshot" or "log"
python renewals.py open             says what the node has now, and takes up what was left
python renewals.py open dearer      does the same as a release whose ``apply`` has another price
python renewals.py open preloaded   does the same with a machine that does not start empty
python renewals.py differs          finds that the dearer release serves nothing
"""

import asyncio
import json
import sys
from contextlib import asynccontextmanager
from pathlib import Path

from accounts import equal
from journal import refusal
from seats import FAR, reached, until

from fencepost import (
    ApplyContext,
    Client,
    EffectContext,
    Node,
    NodeSettings,
    Outbox,
    ProposalRejected,
    ProposalRetention,
    Retry,
    Retryable,
    enqueue,
    enqueue_cancel,
)

CLIENT = "127.0.0.1:26190"
FEW_RESULTS = ProposalRetention(ids=3, seconds=10**9)
DROPPED = {f"early-{number}": ["plan", f"user-{number}"] for number in range(8)}
"""These ids lose their results. There are enough of them for a volume in each of the machine's indexes."""
NEWEST = {"welcome": ["welcome", "ada"], "again": ["plan", "ada"], "stop-bob": ["stop", "bob"]}


class Plans:
    def __init__(self, price: int, cents: int) -> None:
        self.price, self.cents = price, cents

    def apply(self, context: ApplyContext, proposal: tuple[str, str]) -> tuple[str, int]:
        what, user = proposal
        identity = ""
        if what == "plan":
            identity = enqueue(context, "mail", "send", {}, id=f"renew-{user}", not_before=FAR)
        elif what == "stop":
            enqueue_cancel(context, f"renew-{user}")
        elif what == "welcome":
            identity = enqueue(context, "mail", "send", {})
        elif what == "letter":
            identity = enqueue(context, "mail", "send", {}, id=user, lane="letters")
        else:
            raise ProposalRejected("unbekannt")
        self.cents += self.price
        return identity, self.cents

    def snapshot(self) -> list[bytes]:
        return [str(self.cents).encode()]

    def restore(self, chunks) -> None:
        self.cents = int(b"".join(chunks))


def send(context: EffectContext, mail: dict) -> None:
    if context.operation_id == "first-letter" and not Path("repaired").exists():
        raise Retryable("kein Porto")
    with Path("calls.txt").open("a") as file:
        file.write(context.operation_id + "\n")


@asynccontextmanager
async def started(release: str = ""):
    """The node forgets nothing by age, and takes no snapshot by itself."""
    outbox = Outbox()
    outbox.handlers("mail", guarantee="keyed", horizon=0, retry=Retry(max_attempts=1))
    outbox.effect(resource="mail")(send)
    place = {"cluster_id": "renewals", "node_id": "n1", "data_dir": "data", "peer": "127.0.0.1:26090", "client": CLIENT}
    settings = NodeSettings(**place, retention_s=0, retention_count=0, snapshot_entries=0, retained_entries=1)
    plans = Plans(price=7 if release == "dearer" else 5, cents=1000 if release == "preloaded" else 0)
    async with (
        Node(settings, plans, outbox=outbox, retention=FEW_RESULTS) as node,
        Client([CLIENT], timeout_s=90) as client,
    ):
        yield node, plans, client


async def propose(node: Node, what: str, user: str, identity: str | None = None) -> list:
    return list((await node.propose((what, user), id=identity, timeout_s=60)).result)


async def say(node: Node, plans: Plans, client: Client) -> None:
    results = {name: await propose(node, *proposal, name) for name, proposal in NEWEST.items()}
    await reached(client, "renew-bob", "cancelled")
    commands = sorted([[each.id, each.state] async for each in client.commands()])
    print(json.dumps({"results": results, "cents": await node.read(lambda: plans.cents), "commands": commands}))


async def fill(kept: str) -> None:
    async with started() as (node, plans, client):
        equal(await refusal(propose(node, "nonsense", "", "rejected")), "PROPOSAL_REJECTED", "nonsense")
        for name, proposal in DROPPED.items():
            await propose(node, *proposal, name)
        for proposal in (("plan", "ada"), ("stop", "ada"), ("plan", "bob")):
            await propose(node, *proposal)
        await reached(client, (await propose(node, *NEWEST["welcome"], "welcome"))[0], "succeeded")
        for letter in ("first-letter", "second-letter"):
            await propose(node, "letter", letter)
        await reached(client, "first-letter", "dead")
        await reached(client, "second-letter", "committed")
        await client.pause("mail")
        await client.redrive("first-letter")
        await say(node, plans, client)
        await node.backup("saved.snapshot")
        if kept == "snapshot":
            await node.snapshot()


async def go_on(release: str = "") -> None:
    async with started(release) as (node, plans, client):
        await say(node, plans, client)
        for name, proposal in DROPPED.items():
            equal(await refusal(propose(node, *proposal, name)), "RESULT_LOST", name)
            equal(await refusal(propose(node, "plan", "mallory", name)), "OPERATION_ID_REUSED", name)
        equal(await refusal(propose(node, "nonsense", "", "rejected")), "PROPOSAL_REJECTED", "nonsense")
        for user in ("ada", "user-0"):
            await propose(node, "stop", user)
        await reached(client, "renew-ada~again-1", "cancelled")
        ids = [(await propose(node, "plan", user))[0] for user in ("ada", "bob", "user-0", "user-1")]
        equal(ids, ["renew-ada~again-2", "renew-bob~again-1", "renew-user-0~again-1", "renew-user-1"], "the new ids")
        Path("repaired").touch()
        await client.resume("mail")
        await reached(client, "second-letter", "succeeded")
        equal(Path("calls.txt").read_text().split()[1:], ["first-letter", "second-letter"], "the order of the lane")


async def differs() -> None:
    async with started("dearer") as (_, _, client):

        async def is_reported() -> bool:
            return any(each.cause == "replay-differs" for each in (await client.status()).findings)

        await until(is_reported, True, "whether the other results are reported")


if __name__ == "__main__":
    asyncio.run({"fill": fill, "open": go_on, "differs": differs}[sys.argv[1]](*sys.argv[2:]))
