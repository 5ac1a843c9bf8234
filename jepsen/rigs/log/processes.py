"""One run in five real processes, under the faults of the store's nemesis."""

import asyncio
from collections import Counter
from collections.abc import AsyncIterator, Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from functools import partial
from pathlib import Path
from typing import Any, cast

from ....base.errors import CheckFailed
from ....client.log.client import LogClient
from ....client.log.reading import Record
from ....client.log.sync import SyncLog
from ....client.sync import SyncClient
from ....testing.cluster.local import until
from ..store.nemesis import Nemesis
from ..store.programs import NODES, WITHIN_S, Programs
from ..store.runner import Outcome, running
from . import program
from .events import Journal
from .rules import History, check_coverage
from .users import ROAMING, Users

PLACES = (*NODES, "client", "sync")
VIOLATIONS_SHOWN = 10
_NEEDED = ("kill", "kill_all", "freeze", "partition", "lose_state", "copies under a follower")


class _InThreads:
    """Gives a ``SyncLog`` the coroutines that the users call."""

    def __init__(self, log: SyncLog[bytes]) -> None:
        self._log = log

    def __getattr__(self, method: str) -> Any:
        return partial(asyncio.to_thread, getattr(self._log, method))

    async def follow(self, **options: Any) -> AsyncIterator[Record[bytes]]:
        records = self._log.follow(**options)
        while True:
            yield await asyncio.to_thread(next, records)


def run(folder: Path, seed: int, rounds: int, note: Callable[[str], None], prelude: str = "") -> Outcome:
    """Inject every fault ``rounds`` times. Raises :class:`CheckFailed` if the run cannot finish."""
    programs, history = Programs(folder, program.__name__, prelude=prelude), History()
    with closing(Journal(folder)) as journal:
        try:
            last, counts = asyncio.run(_drive(programs, journal, history, seed, rounds, note))
        except CheckFailed as error:  # A broken rule may be why the run got stuck.
            raise CheckFailed(error.message, tried=[*history.violations()[:VIOLATIONS_SHOWN], *error.tried]) from None
    violations = [*history.violations(PLACES, last)[:VIOLATIONS_SHOWN], *programs.errors()]
    return Outcome(f"{last} records", [*violations, *check_coverage(counts, _NEEDED, PLACES)], counts)


async def _drive(
    programs: Programs, journal: Journal, history: History, seed: int, rounds: int, note: Callable[[str], None]
) -> tuple[int, Counter[str]]:
    def entries() -> int:
        for event in journal.read_on():
            history.add(event)
        return len(history.times_ns)

    async def caught_up() -> bool:
        entries()
        return not history.behind(PLACES, last)

    asyncio.get_running_loop().set_default_executor(ThreadPoolExecutor(8))
    async with running(programs, seed, entries, note) as (nemesis, group), programs.client() as client:
        with SyncClient(list(programs.endpoints.values())) as sync:
            outside = Users(client.log(), "client", str(seed), journal.write, program.PAUSE_S)
            sync_log = cast(LogClient[bytes], _InThreads(sync.log()))
            in_threads = Users(sync_log, "sync", str(seed), journal.write, program.PAUSE_S)
            # The calls of several threads have no order, so the threads append one at a time.
            working = [outside.run(truncates_for=[*PLACES, ROAMING]), in_threads.run(burst=1)]
            tasks = [group.create_task(each) for each in working]
            await nemesis.run(fault for _ in range(rounds) for fault in nemesis.round())
            await _copy_under_a_follower(programs, nemesis)
            async with asyncio.timeout(WITHIN_S):
                ends = [programs.ask(node, {}, within_s=WITHIN_S) for node in NODES]
                await asyncio.gather(outside.end_appends(), in_threads.end_appends(), *ends)
            last = (await client.log().info()).last
            with suppress(CheckFailed):  # After a timeout, ``violations`` reports which consumer is behind.
                await until(caught_up, within_s=WITHIN_S, what="the consumers catch up")
            for task in tasks:
                task.cancel()
            await asyncio.wait(tasks)
    entries()
    return last, nemesis.counts + history.counts


async def _copy_under_a_follower(programs: Programs, nemesis: Nemesis) -> None:
    """Make a running node install a copy of the state, while a reader follows its log.

    The random rounds may never do this, because they may always kill the node first.
    """

    async def copies_so_far() -> int:
        await programs.caught_up((await programs.leader(within_s=WITHIN_S))["commit_index"], within_s=WITHIN_S)
        return len(programs.events("snapshot_received"))

    before = await copies_so_far()
    await nemesis.inject("partition")
    nemesis.counts["copies under a follower"] = await copies_so_far() - before
