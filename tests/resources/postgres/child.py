"""A leader in a separate process that stops inside its transaction.

Usage: ``python child.py URL TERM HOLDER``. It prints ``claimed``, then ``between`` once the effect is written but not
committed, and continues at the next line of input. Then it prints the outcome of its batch and of one retry.
"""

import asyncio
import sys
from typing import Any

import structlog

from fencepost.base.errors import FencepostError
from fencepost.base.token import FencingToken
from fencepost.outbox.resource import Attempt
from fencepost.resources.postgres.adapter import PostgresResource
from fencepost.resources.postgres.effect import PostgresEffect
from fencepost.resources.postgres.settings import Settings

SCHEMA = "CREATE TABLE IF NOT EXISTS entries (place bigint GENERATED ALWAYS AS IDENTITY, operation text)"
SQL = "INSERT INTO entries (operation) VALUES (:operation_id)"


class StopsBetween(PostgresResource):
    async def _record(self, *arguments: Any) -> int:
        print("between", flush=True)
        sys.stdin.readline()  # Blocks the loop on purpose, so that the whole process stops.
        return await super()._record(*arguments)


def attempt_at(index: int) -> Attempt:
    return Attempt(f"a{index}", index, 1, "run", f"lane{index % 3}", b"{}", b"%016d" % index, 1)


async def main(url: str, term: str, holder: str) -> None:
    effects = {"run": PostgresEffect(SQL)}
    settings = Settings(name="ledger", url=url, effects=effects, schema=SCHEMA, idle_timeout_ns=500_000_000)
    resource = StopsBetween(settings, "cluster", {})
    token = FencingToken(1, int(term))
    await resource.open()
    await resource.claim(token, holder)
    print("claimed", flush=True)
    for _ in range(2):
        try:
            await resource.execute(token, holder, [attempt_at(index) for index in range(1, 11)])
            print("done", flush=True)
        except FencepostError as error:
            print(error.code, error.outcome.value, flush=True)
    await resource.close()


if __name__ == "__main__":
    structlog.configure(logger_factory=structlog.PrintLoggerFactory(sys.stderr))
    asyncio.run(main(*sys.argv[1:]))
