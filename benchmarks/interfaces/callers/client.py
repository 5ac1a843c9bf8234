"""``Client``."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import aclosing, asynccontextmanager
from datetime import datetime
from itertools import batched
from pathlib import Path
from typing import Any

from benchmarks.interfaces.timing import BATCH, WINDOW, Interface
from fencepost import Client, Command, CommandState, Wait
from fencepost.api.many import CancelMany, RedriveMany


def command_of(row: dict[str, Any], resource: str = "ledger") -> Command:
    return Command(row["id"], resource, "credit", row["lane"], payload=row["payload"])


def keywords_of(filters: dict[str, Any]) -> dict[str, Any]:
    return filters | ({"since": datetime.fromisoformat(filters["since"])} if "since" in filters else {})


async def count_true[T](call: Callable[[T], Awaitable[object]], arguments: list[T]) -> int:
    async def caller() -> int:
        return sum([bool(await call(argument)) for argument in left])

    left = iter(arguments)
    return sum(await asyncio.gather(*(caller() for _ in range(WINDOW))))


class SharedWithNode(Interface):
    """The features for which a client and an embedded node have the same methods."""

    cluster: Any
    log: Any

    async def lock(self, scope: str) -> bool:
        async with self.cluster.lead(scope) as leader:
            return bool(leader.token)

    async def backup(self, path: str) -> bool:
        await self.cluster.backup(path, overwrite=True)
        return Path(path).stat().st_size > 0

    async def append(self, row: dict[str, Any]) -> Any:
        return await self.log.append(row["data"].encode(), stream=row["stream"], id=row["id"])

    async def append_many(self, given: dict[str, Any]) -> Any:
        return [await self.log.append(*map(str.encode, part)) for part in batched(given["lines"], BATCH, strict=False)][
            -1
        ]

    async def read(self, options: dict[str, Any]) -> int:
        return len(await self.log.read(**options))

    read_many = read

    async def follow(self, given: dict[str, Any]) -> int:
        count, last, cursor = 0, given["last"], given["cursor"]
        async with aclosing(self.log.follow(cursor=cursor, save=bool(cursor))) as records:
            async for record in records:
                count += 1
                if record.offset == last:
                    break
        return count

    follow_saving = follow

    async def truncate(self, before: int) -> Any:
        return await self.log.truncate(before=before)

    async def propose(self, row: dict[str, Any]) -> Any:
        return (await self.cluster.propose([(row["id"], row["data"])], id=row["id"])).result

    async def propose_many(self, rows: list[dict[str, Any]]) -> int:
        return await count_true(self.propose, rows)


class Caller(SharedWithNode):
    cluster: Client

    @asynccontextmanager
    async def connected(self) -> AsyncIterator[None]:
        async with Client(self.job.endpoints) as self.cluster:
            self.log = self.cluster.log()
            await self.cluster.identity()
            yield

    async def submit(self, row: dict[str, Any]) -> str:
        return (await self.cluster.submit(command_of(row))).state

    async def submit_many(self, given: dict[str, Any]) -> int:
        answers = self.cluster.submit_many(map(command_of, given["rows"]))
        return sum([getattr(answer, "state", None) is CommandState.SUCCEEDED async for _, answer in answers])

    async def look_up(self, id: str) -> str:
        return (await self.cluster.get(id)).state

    async def wait(self, row: dict[str, Any]) -> str:
        await self.cluster.submit(command_of(row), wait=Wait.COMMITTED)
        return (await self.cluster.get(row["id"], wait=True)).state

    async def find(self, filters: dict[str, Any]) -> int:
        return sum([1 async for _ in self.cluster.commands(**keywords_of(filters))])

    list_many = find

    async def cancel(self, filters: dict[str, Any]) -> int:
        return await self._decide(CancelMany, filters, "cancelled")

    async def redrive(self, filters: dict[str, Any]) -> int:
        return await self._decide(RedriveMany, filters, "redriven")

    async def _decide(self, request: type[CancelMany | RedriveMany], filters: dict[str, Any], did: str) -> int:
        ids = [command.id async for command in self.cluster.commands(**filters)]
        replies = [await self.cluster.ask(request(list(part))) for part in batched(ids, BATCH, strict=False)]
        return sum(each.did == did for reply in replies for each in reply.decisions)

    async def status(self, _: None) -> str:
        return (await self.cluster.status()).node_id
