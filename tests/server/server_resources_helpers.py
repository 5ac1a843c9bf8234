"""Runs a single node with one configured resource, and submits commands to it."""

import asyncio
import os
from typing import Any

from fencepost.api.method import to_wire
from fencepost.client.api import Client
from fencepost.outbox.state.codec import Command
from fencepost.resources.common.ledger.audit import check_ledger
from fencepost.server.config.settings import NodeConfiguration

from ..in_process import running
from ..resources.ledgers import ledger_of
from ..waiting import eventually_async


async def submit_all(configuration: NodeConfiguration) -> dict[str, Any]:
    """Submit a hundred commands in ten lanes, and return the resource's status afterwards."""
    async with running(configuration) as node, Client([configuration.node.client]) as client:
        commands = [
            Command(f"op{index}", "ledger", "credit", f"lane{index % 10}", b'{"account":"a","cents":1}')
            for index in range(100)
        ]
        for answer in await asyncio.gather(*(client.submit(command, timeout_s=30) for command in commands)):
            assert answer.state == "succeeded"

        settings = configuration.resources["ledger"]
        if (ledger := await ledger_of(settings, os.environ)) is not None:
            assert (len(ledger.operations), check_ledger(ledger)) == (100, [])

        async def active() -> dict[str, Any] | None:
            status: dict[str, Any] = to_wire(node.effects.status()["ledger"])
            return status if status["activation"] == "active" else None

        status = await eventually_async(active, within_s=5, what="the resource is active")
        await node.drain()
        return status
