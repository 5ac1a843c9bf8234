"""``SyncClient``."""

from collections.abc import AsyncIterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import asynccontextmanager
from itertools import batched
from pathlib import Path
from typing import Any

from benchmarks.interfaces.callers.client import command_of, keywords_of
from benchmarks.interfaces.timing import BATCH, WINDOW, Interface
from fencepost import CommandState, SyncClient, Wait
from fencepost.api.many import CancelMany, RedriveMany


class Caller(Interface):
    @asynccontextmanager
    async def connected(self) -> AsyncIterator[None]:
        with SyncClient(self.job.endpoints) as self.client:
            self.log = self.client.log()
            self.client.identity()
            yield

    def submit(self, row: dict[str, Any]) -> str:
        return self.client.submit(command_of(row)).state

    def submit_many(self, given: dict[str, Any]) -> int:
        answers = self.client.submit_many(map(command_of, given["rows"]))
        return sum(getattr(answer, "state", None) is CommandState.SUCCEEDED for _, answer in answers)

    def look_up(self, id: str) -> str:
        return self.client.get(id).state

    def wait(self, row: dict[str, Any]) -> str:
        self.client.submit(command_of(row), wait=Wait.COMMITTED)
        return self.client.get(row["id"], wait=True).state

    def find(self, filters: dict[str, Any]) -> int:
        return sum(1 for _ in self.client.commands(**keywords_of(filters)))

    list_many = find

    def cancel(self, filters: dict[str, Any]) -> int:
        return self._decide(CancelMany, filters, "cancelled")

    def redrive(self, filters: dict[str, Any]) -> int:
        return self._decide(RedriveMany, filters, "redriven")

    def _decide(self, request: type[CancelMany | RedriveMany], filters: dict[str, Any], did: str) -> int:
        ids = [command.id for command in self.client.commands(**filters)]
        replies = [self.client.ask(request(list(part))) for part in batched(ids, BATCH, strict=False)]
        return sum(each.did == did for reply in replies for each in reply.decisions)

    def status(self, _: None) -> str:
        return self.client.status().node_id

    def lock(self, scope: str) -> bool:
        with self.client.lead(scope) as leader:
            return bool(leader.token)

    def backup(self, path: str) -> bool:
        self.client.backup(path, overwrite=True)
        return Path(path).stat().st_size > 0

    def append(self, row: dict[str, Any]) -> int:
        return self.log.append(row["data"].encode(), stream=row["stream"], id=row["id"])

    def append_many(self, given: dict[str, Any]) -> int:
        return [self.log.append(*map(str.encode, part)) for part in batched(given["lines"], BATCH, strict=False)][-1]

    def read(self, options: dict[str, Any]) -> int:
        return len(self.log.read(**options))

    read_many = read

    def follow(self, given: dict[str, Any]) -> int:
        records = self.log.follow(cursor=given["cursor"], save=bool(given["cursor"]))
        return next(count for count, record in enumerate(records, 1) if record.offset == given["last"])

    follow_saving = follow

    def truncate(self, before: int) -> int:
        return self.log.truncate(before=before)

    def propose(self, row: dict[str, Any]) -> Any:
        return self.client.propose([(row["id"], row["data"])], id=row["id"]).result

    def propose_many(self, rows: list[dict[str, Any]]) -> int:
        with ThreadPoolExecutor(WINDOW) as threads:
            return sum(threads.map(self.propose, rows))
