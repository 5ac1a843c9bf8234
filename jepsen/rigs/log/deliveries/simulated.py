"""One seed on virtual time, with handlers whose requests can reach their targets after their node has died."""

import asyncio
from collections.abc import Callable
from dataclasses import replace
from functools import partial
from random import Random

from .....application.definitions import Retry
from .....application.outbox import Outbox
from .....base.errors import StaleLeader
from .....base.token import FencingToken
from .....client.log.reading import Record
from .....outbox.handlers import ClaimContext, EffectContext, Retryable
from ...store.runner import Outcome
from ..backups import save_in_simulation
from ..scene import FAULTS, WITHIN_S, Scene, played
from .events import HOOK, PART, PREFIXES, PROJECTION, Row
from .program import Named, log_at
from .rules import History
from .targets import Stub
from .users import STUB, Users

_RETRY = Retry(backoff_s=0.02, backoff_max_s=0.3)


def run(seed: int, history: History) -> Outcome:
    """Events are recorded in ``history``."""
    outcome = played(seed, partial(_Scene, Random(f"deliveries {seed}"), history), lambda: history.violations)
    return replace(outcome, counts=outcome.counts + history.counts)


class _Table:
    """A projection in memory, which checks the token and the id in one step with the effect."""

    def __init__(self) -> None:
        self._rows, self._ids = list[Row](), set[str]()
        self._fence: FencingToken | None = None

    def claim(self, token: FencingToken) -> bool:
        self._fence = max(token, self._fence or token)
        return self._fence == token

    def apply(self, context: EffectContext, row: Row) -> bool:
        if (is_admitted := self.claim(context.token)) and context.operation_id not in self._ids:
            self._ids.add(context.operation_id)
            self._rows.append(row)
        return is_admitted

    async def rows(self) -> list[Row]:
        return self._rows.copy()

    async def empty(self, start: int) -> None:
        self._rows = [row for row in self._rows if row.offset < start]


class _Scene(Scene[Named]):
    def __init__(self, chance: Random, history: History, folder: str) -> None:
        self._history, self._table, self._stub = history, _Table(), Stub(history, chance)
        self._loop, self._max_pending = asyncio.get_running_loop(), chance.choice([8, 40, 1000])
        super().__init__(chance, folder, log_at, entries=40, outbox=self._make_outbox)

    def violations(self) -> list[str]:
        return self._history.violations

    async def play(self, *, upgrades: bool) -> int:
        chance, backup = self._chance, self.folder / "backup"
        faults = chance.sample(FAULTS, len(FAULTS))
        async with self._exposed_client() as client:
            client._log_sender.entropy = chance.randbytes  # It decides the ids of a rebuild.
            users = Users(
                client, self._history, self._table, self._stub, chance, pause_s=0.25, rebuild_s=1.5, within_s=WITHIN_S
            )
            async with users.working():
                upgrade = asyncio.create_task(self._upgrade(client) if upgrades else asyncio.sleep(0))
                await self._inject(faults[:3])
                await upgrade
                await users.back_up(lambda: save_in_simulation(self.nodes[chance.choice(self.names)], backup))
                await self._inject(faults[3:4])
                await users.append_more(10)
            if not self.violations():
                await self._restore(backup)
                await users.note_restore()
                async with users.working():
                    await asyncio.gather(users.repair(rebuilds=chance.random() < 0.5), self._inject(faults[4:]))
                    await users.append_more(10)
        return users.last

    def _make_outbox(self) -> Outbox:
        outbox = Outbox()
        for resource, guarantee in ((PROJECTION, "fenced"), (STUB, "keyed")):
            outbox.handlers(resource, guarantee=guarantee, retry=_RETRY, max_pending=self._max_pending)

        @outbox.claim(resource=PROJECTION)
        async def claim(context: ClaimContext) -> None:
            if not await self._request(partial(self._table.claim, context.token)):
                raise StaleLeader("the projection has a higher token")

        async def project(context: EffectContext, record: Record[Named]) -> None:
            if not await self._request(partial(self._table.apply, context, _row_of(record))):
                raise StaleLeader("the projection has a higher token")

        async def post(context: EffectContext, record: Record[Named]) -> None:
            status = await self._request(
                partial(self._stub.answer, context.effect, context.operation_id, _row_of(record))
            )
            if status != 200:
                raise Retryable("refused") if status == 429 else ConnectionError("the answer is lost")

        for name, resource, handler in ((PROJECTION, PROJECTION, project), (HOOK, STUB, post), (PART, STUB, post)):
            effect = outbox.effect(name, resource=resource, payload=Record[Named])(handler)
            outbox.deliver(effect, prefix=PREFIXES[name])
        return outbox

    async def _request[R](self, arrive: Callable[[], R]) -> R:
        """The request arrives even if its caller is cancelled. A few take longer than an election."""
        answer: asyncio.Future[R] = asyncio.get_running_loop().create_future()
        delay_s = self._chance.uniform(0, 1.5 if self._chance.random() < 0.01 else 0.01)
        self._loop.call_later(delay_s, lambda: answer.set_result(arrive()))
        return await asyncio.shield(answer)


def _row_of(record: Record[Named]) -> Row:
    return Row(record.offset, record.data.name, record.stream or "", record.version, record.key)
