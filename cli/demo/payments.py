"""The demo's client. It records each submission and answer in a journal, for comparison with the database later."""

import asyncio
import json
import random
import time
from pathlib import Path
from typing import Any, NamedTuple

from ...base import values
from ...base.errors import FencepostError
from ...client.api import Client
from ...outbox.state.codec import Command
from ...testing.cluster.local import until

RESOURCE = "ledger"
LEDGER_FILE = "ledger.db"
JOURNAL_FILE = "submitted.jsonl"
THINK_S = 1.5
PAUSE_S = 0.02
"""The interval between payments."""

DEFINITIONS = f"""
[resources.{RESOURCE}]
kind = "sqlite"                  # fenced: fence, dedupe and effect are one transaction
path = "{LEDGER_FILE}"
# No unique key: nothing in this table keeps a payment from being inserted twice.
schema = "CREATE TABLE IF NOT EXISTS entries(payment TEXT, account TEXT, cents INTEGER, memo TEXT)"
[resources.{RESOURCE}.effects.pay]
sql = "INSERT INTO entries VALUES (:operation_id, :account, :cents, :memo)"
# The same with a delay, during which the leader can be frozen or killed.
[resources.{RESOURCE}.effects.pay_slowly]
sql = "INSERT INTO entries VALUES (:operation_id, :account, :cents, :memo)"
think = "{THINK_S * 1000:.0f}ms"
# Takes longer than an election.
[resources.{RESOURCE}.effects.pay_late]
sql = "INSERT INTO entries VALUES (:operation_id, :account, :cents, :memo)"
think = "4s"
"""

_ACCOUNTS = ("alice", "bob", "carol", "dave", "erin")
_MEMOS = ("rent", "lunch", "books", "tram", "coffee", "theatre")


class Payment(NamedTuple):
    operation_id: str
    account: str
    cents: int
    memo: str

    def command(self, effect: str) -> Command:
        body = {"account": self.account, "cents": self.cents, "memo": self.memo}
        return Command(self.operation_id, RESOURCE, effect, "", values.encode(body))


class Payments:
    """Submits a payment every :data:`PAUSE_S` from :meth:`begin` to :meth:`finish`, without waiting for answers."""

    def __init__(self, client: Client, folder: Path, seed: int) -> None:
        self.submitted = 0
        self.answered = 0
        self.longest_gap_s = 0.0
        """The longest time without any answer, while payments were being submitted."""
        self._client = client
        self._journal = (folder / JOURNAL_FILE).open("x", encoding="utf-8", buffering=1)
        self._randomness = random.Random(seed)
        self._pending: set[asyncio.Task[None]] = set()
        self._timer: asyncio.TimerHandle | None = None
        self._last_answer_at = 0.0

    async def aclose(self) -> None:
        for task in self._pending:
            task.cancel()
        await self.finish()
        self._journal.close()

    def begin(self) -> None:
        self.pay()
        self._timer = asyncio.get_running_loop().call_later(PAUSE_S, self.begin)

    def pay(self, effect: str = "pay") -> Payment:
        """Submit one payment without waiting for its answer."""
        self.submitted += 1
        choose = self._randomness.choice
        payment = Payment(
            f"pay-{self.submitted:04}", choose(_ACCOUNTS), self._randomness.randint(1, 99_999), choose(_MEMOS)
        )
        self.note("submit", effect=effect, **payment._asdict())
        task = asyncio.create_task(self._submit(payment.command(effect)))
        self._pending.add(task)
        task.add_done_callback(self._pending.discard)
        return payment

    async def _submit(self, command: Command) -> None:
        try:
            answer = await self._client.submit(command)
        except FencepostError as error:
            self.note("error", operation_id=command.operation_id, code=error.code, message=error.message)
            return
        now = time.monotonic()
        self.longest_gap_s = max(self.longest_gap_s, now - self._last_answer_at)
        self._last_answer_at = now
        self.answered += 1
        self.note("answer", operation_id=command.operation_id, state=answer.state, index=answer.index)

    def note(self, kind: str, **fields: Any) -> None:
        """Add a line to the journal."""
        self._journal.write(json.dumps({"kind": kind, **fields}) + "\n")

    def reset_gap(self) -> None:
        self.longest_gap_s = 0.0
        self._last_answer_at = time.monotonic()

    async def answered_more(self, count: int, *, within_s: float = 30.0) -> None:
        """Wait until ``count`` more payments are answered."""
        goal = self.answered + count

        async def look() -> bool:
            return self.answered >= goal

        await until(look, within_s=within_s, what=f"{count} more answered payments")

    async def finish(self) -> None:
        """Submit no more, and wait for every answer. Bounded by the client's timeout."""
        if self._timer is not None:
            self._timer.cancel()
        if self._pending:
            await asyncio.wait(self._pending)
