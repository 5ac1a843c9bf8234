"""One run in five real processes, under the faults of the store's nemesis."""

import asyncio
import shutil
from collections import Counter
from collections.abc import AsyncIterator, Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import asynccontextmanager, closing, suppress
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
from .backups import restore
from .events import BackingUp, Journal
from .rules import History, check_coverage, is_explained
from .users import ROAMING, Users

PLACES = (*NODES, "client", "sync")
VIOLATIONS_SHOWN = 10
_LOST_ENTRIES = 10
"""At least so many entries follow the backup, whatever the faults are."""
_NEEDED = ("kill", "kill_all", "freeze", "partition", "lose_state", "copies under a follower")


class LogPrograms(Programs):
    def _is_expected(self, error: dict[str, Any]) -> bool:
        return is_explained(error, [program.STATE_FILE])

    async def restore(self, backup: Path) -> None:
        """Replace every node's files by the backup, and release the cluster."""
        self.kill(*NODES)
        for node in NODES:
            shutil.rmtree(self.data_path(node))
            shutil.rmtree(self.state_folder(node))
            restore(backup, self.data_path(node), node)
        await self.launch()
        await self.release()


class _InThreads:
    """Gives a ``SyncLog`` the coroutines that the users call."""

    def __init__(self, log: SyncLog[bytes]) -> None:
        self._log = log

    def __getattr__(self, method: str) -> Any:
        return partial(asyncio.to_thread, getattr(self._log, method))

    async def follow(self, start: int | None = None, **options: Any) -> AsyncIterator[Record[bytes]]:
        records = self._log.follow(start, **options)
        while True:
            yield await asyncio.to_thread(next, records)


def run(folder: Path, seed: int, rounds: int, note: Callable[[str], None], prelude: str = "") -> Outcome:
    """Inject every fault ``rounds`` times. Raises :class:`CheckFailed` if the run cannot finish."""
    programs, history = LogPrograms(folder, program.__name__, prelude=prelude), History()
    with closing(Journal(folder)) as journal:
        try:
            last, counts = asyncio.run(_drive(programs, journal, history, seed, rounds, note))
        except CheckFailed as error:  # A broken rule may be why the run got stuck.
            raise CheckFailed(error.message, tried=[*history.violations()[:VIOLATIONS_SHOWN], *error.tried]) from None
    violations = [*history.violations(PLACES, last)[:VIOLATIONS_SHOWN], *programs.errors()]
    return Outcome(f"{last} records", [*violations, *check_coverage(counts, _NEEDED, PLACES)], counts)


async def _drive(
    programs: LogPrograms, journal: Journal, history: History, seed: int, rounds: int, note: Callable[[str], None]
) -> tuple[int, Counter[str]]:
    last, backup = 0, programs.folder / "backup"

    def entries() -> int:
        for event in journal.read_on():
            history.add(event)
        return len(history.times_ns)

    @asynccontextmanager
    async def used(life: str) -> AsyncIterator[None]:
        """The clients work during the block. Then all appends end, and the consumers catch up."""
        nonlocal last
        async with programs.client() as client:
            with SyncClient(list(programs.endpoints.values())) as sync:
                outside = Users(client.log(), "client", life, journal.write, program.PAUSE_S)
                sync_log = cast(LogClient[bytes], _InThreads(sync.log()))
                in_threads = Users(sync_log, "sync", life, journal.write, program.PAUSE_S)
                # The calls of several threads have no order, so the threads append one at a time.
                working = [outside.run(truncates_for=[*PLACES, ROAMING]), in_threads.run(burst=1)]
                tasks = [group.create_task(each) for each in working]
                yield
                async with asyncio.timeout(WITHIN_S):
                    ends = [programs.ask(node, {}, within_s=WITHIN_S) for node in NODES]
                    await asyncio.gather(outside.end_appends(), in_threads.end_appends(), *ends)
                entries()
                await outside.append_again([*history.acknowledged.values()])
                await outside.survey()
                last = (await client.log().info()).last
                with suppress(CheckFailed):  # After a timeout, ``violations`` reports which consumer is behind.
                    await until(caught_up, within_s=WITHIN_S, what="the consumers catch up")
                for task in tasks:
                    task.cancel()
                await asyncio.wait(tasks)
        entries()

    async def caught_up() -> bool:
        entries()
        return not history.behind(PLACES, last)

    asyncio.get_running_loop().set_default_executor(ThreadPoolExecutor(16))
    async with running(programs, seed, entries, note) as (nemesis, group):
        faults = [fault for _ in range(rounds) for fault in nemesis.round()]
        async with used(f"{seed}a"):
            await nemesis.run(faults[: 2 * rounds])
            journal.write(BackingUp("client"))
            async with programs.client() as client:
                await client.backup(backup)
            for fault in faults[2 * rounds : 3 * rounds]:
                await nemesis.inject(fault)
                await nemesis.progress(_LOST_ENTRIES)
        if not history.violations(PLACES, last):
            note("restore")
            await _restore(programs, journal, backup)
            async with used(f"{seed}b"):
                await nemesis.run(faults[3 * rounds :])
                await _copy_under_a_follower(programs, nemesis)
    entries()
    return last, nemesis.counts + history.counts


async def _restore(programs: LogPrograms, journal: Journal, backup: Path) -> None:
    """The users wait until the restored log has been looked at."""
    (wait_file := programs.folder / program.WAIT_FILE).touch()
    await programs.restore(backup)
    async with programs.client() as client:
        await Users(client.log(), "client", "restore", journal.write, program.PAUSE_S).note_restore()
    wait_file.unlink()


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
