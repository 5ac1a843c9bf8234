"""The program under test: the example, with its provider in the rig's process. It uses only public names."""

import asyncio
import json
import os
import socket
import sys
from functools import wraps
from importlib import import_module
from pathlib import Path
from sqlite3 import Connection
from typing import Any

from fencepost import ApplyContext, CommandFailed, Node

from ..store.serving import arguments, serve

EXAMPLE = Path(__file__).resolve().parents[3] / "examples" / "bank"
FILE = "bank.db"
PROVIDER_PORT = "BANK_PROVIDER_PORT"
REPEATED = "ending_repeated"
TIMEOUT_S = 2.0


def _transfer(key: str, to: str, cents: int) -> Any:
    with socket.create_connection(("127.0.0.1", int(os.environ[PROVIDER_PORT]))) as connection:
        connection.sendall(json.dumps([key, to, cents]).encode() + b"\n")
        with connection.makefile() as response:
            return json.loads(response.readline())


def _log_repeated_endings(bank: Any) -> None:
    """The example's balances would hide a repeat. The log keeps it even if a snapshot replaces this node's file."""
    apply = bank.apply

    @wraps(apply)
    def watched(db: Connection, context: ApplyContext, command: Any) -> None:
        if isinstance(command, bank.Settled):
            payout = command.ending.command_id
            if db.execute("SELECT 1 FROM payouts WHERE id = ? AND state != 'pending'", (payout,)).fetchone():
                line = {"event": REPEATED, "level": "warning", "payout": payout, "index": context.index}
                os.write(1, json.dumps(line).encode() + b"\n")
        apply(db, context, command)

    bank.apply = watched


def main() -> None:
    asked = arguments()
    sys.path.insert(0, str(EXAMPLE))
    bank = import_module("bank")
    bank.provider.transfer = _transfer
    _log_repeated_endings(bank)
    node = Node(asked.config, bank.machine(asked.state / FILE), outbox=bank.outbox)

    async def answer(request: dict[str, Any]) -> object:
        if "is_settled" in request:
            return await node.read(bank.is_settled, timeout_s=TIMEOUT_S)
        if "deposit" in request:
            return (await node.propose(bank.Deposit(*request["deposit"]), id=request["id"], timeout_s=TIMEOUT_S)).index
        applied = await node.propose(bank.Withdraw(*request["withdraw"]), id=request["id"], timeout_s=TIMEOUT_S)
        [payout], paid = applied.commands, None
        if request["waits"]:
            try:
                paid = bool(await payout.result(timeout_s=TIMEOUT_S))
            except CommandFailed:
                paid = False
        return payout.operation_id, paid

    asyncio.run(serve(node, asked.port, answer))
