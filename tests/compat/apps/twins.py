"""Two nodes in one process whose replicas are split, written against fencepost 0.7.0. It runs in their folder.

python twins.py fill KEPT    works, and says on stdout what the nodes have; KEPT is "snapshot" or "log"
python twins.py open         says what they have now, and ends the split
"""

import asyncio
import json
import sys
from pathlib import Path
from sqlite3 import Connection

from seats import FOR_EVER, until

from fencepost import ApplyContext, Client, Node, NodeSettings, SqliteMachine

PEERS = {"n1": "127.0.0.1:26092", "n2": "127.0.0.1:26093"}
CLIENTS = {"n1": "127.0.0.1:26192", "n2": "127.0.0.1:26193"}
ELECTION_S = 2
RESENT = b"fpe\x01\x94"
"""How the entry of a proposal begins that its node has sent again; see docs/contributing/encodings.md."""


def started(name: str) -> Node:
    def apply(db: Connection, context: ApplyContext, word: str) -> int:
        """The mistake is that each node writes its own name."""
        return db.execute("INSERT INTO words VALUES (?)", (name if word == "name" else word,)).lastrowid

    place = {"node_id": name, "data_dir": name, "peer": PEERS[name], "client": CLIENTS[name]}
    others = {other: address for other, address in PEERS.items() if other != name}
    limits = {"election_timeout_s": ELECTION_S, "snapshot_entries": 0, "retained_entries": 1}
    machine = SqliteMachine(f"{name}.db", schema="CREATE TABLE words (word)", apply=apply, apply_on="all")
    return Node(NodeSettings(cluster_id="twins", peers=others, **place, **limits), machine, retention=FOR_EVER)


def words(db: Connection) -> list[str]:
    return [word for (word,) in db.execute("SELECT word FROM words ORDER BY rowid")]


async def status(client: Client) -> dict:
    return await client.call("machine.status", {}, leader=True)


async def is_split(client: Client) -> bool:
    return bool((await status(client))["findings"]["split"])


async def say(nodes: dict[str, Node], client: Client) -> None:
    applied = await nodes["n1"].propose("resent", id="resent", timeout_s=60)
    said = {"resent": [applied.index, applied.result, applied.replayed], "split": await is_split(client)}
    print(json.dumps(said | {name: await node.read(words, timeout_s=60) for name, node in nodes.items()}))


async def keep(nodes: dict[str, Node], client: Client, name: str) -> None:
    wanted = await nodes[name].read(words, timeout_s=60)
    await client.call("machine.keep", {"node": name}, leader=True)
    for node in nodes.values():
        await until(lambda node=node: node.read(words, timeout_s=60), wanted, f"the words after keeping {name}")
    assert not await is_split(client), "the replicas are still split"


async def resend(nodes: dict[str, Node]) -> None:
    """The leader has appended the proposal when it loses its majority, so it cannot know the outcome."""
    await nodes["n1"].propose("first", timeout_s=60)
    leader = nodes[nodes["n1"].status.leader]
    await nodes[other := "n2" if leader is nodes["n1"] else "n1"].close()
    proposed = asyncio.create_task(leader.propose("resent", id="resent", timeout_s=120))
    await until(lambda: asyncio.sleep(0, leader.status.role != "leader"), True, "whether the leader has given up")
    await asyncio.sleep(3 * ELECTION_S)  # Nothing shows that the node has stopped waiting, two timeouts later.
    nodes[other] = await started(other).__aenter__()
    await proposed
    assert any(RESENT in each.read_bytes() for each in Path("n1/log").iterdir()), "the proposal was not sent again"


async def fill(nodes: dict[str, Node], client: Client, kept: str) -> None:
    async def split() -> None:
        await nodes["n1"].propose("name", timeout_s=60)
        await until(lambda: is_split(client), True, "whether the replicas are split")

    async def is_scanned() -> bool:
        return bool(((await status(client))["comparison"] or {}).get("confirmed"))

    await resend(nodes)
    await until(is_scanned, True, "whether the rows were compared")
    await split()
    if kept == "snapshot":  # A copy is a snapshot, so the other life has none.
        await keep(nodes, client, "n2")
        await split()
    await say(nodes, client)
    for node in nodes.values() if kept == "snapshot" else ():
        await node.snapshot()


async def go_on(nodes: dict[str, Node], client: Client) -> None:
    await say(nodes, client)
    await keep(nodes, client, "n1")


async def main(what: str, *words: str) -> None:
    nodes = {name: await started(name).__aenter__() for name in PEERS}
    try:
        async with Client(list(CLIENTS.values()), timeout_s=90) as client:
            await {"fill": fill, "open": go_on}[what](nodes, client, *words)
    finally:
        for node in nodes.values():
            await node.close(hand_over=False)


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
