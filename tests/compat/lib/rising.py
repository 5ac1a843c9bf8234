"""Starts a program of apps/, raises its cluster to the newest feature level, and ends it before it does any work.

python rising.py NODES KEPT PROGRAM WORD...    NODES is how many it starts; KEPT is "snapshot" or "log"
"""

import asyncio
import os
import re
import runpy
import sys
import traceback
from pathlib import Path

from fencepost import Client, Node

COUNT, KEPT, PROGRAM, *WORDS = sys.argv[1:]
ENDPOINTS = re.findall(r"127\.0\.0\.1:261\d\d", Path(PROGRAM).read_text(encoding="utf-8"))
nodes: list[Node] = []
enter = Node.__aenter__


async def rise() -> None:
    async with Client(sorted(set(ENDPOINTS)), timeout_s=90) as client:
        await client.call("cluster.upgrade", {}, leader=True)
    for node in nodes:
        await node.read(lambda *_: None, timeout_s=90)  # After this read, the node has applied the level's entry.
        if KEPT == "snapshot":
            await node.snapshot()
    await asyncio.gather(*(node.close(hand_over=False) for node in nodes))


async def entered(node: Node) -> Node:
    nodes.append(await enter(node))
    if len(nodes) == int(COUNT):
        try:
            await rise()
        except Exception:  # The program must not catch it and go on.
            traceback.print_exc()
            os._exit(1)
        print("risen", flush=True)
        os._exit(0)
    return node


Node.__aenter__ = entered
sys.argv = [PROGRAM, *WORDS]
runpy.run_path(PROGRAM, run_name="__main__")
