"""One run: the store's clients under the nemesis, and then the verdict."""

import asyncio
import json
import subprocess
import sys
from collections import Counter
from collections.abc import Awaitable, Callable, Sequence
from pathlib import Path

from . import store
from .careless import CarelessClients, Mistakes
from .clients import Clients
from .nemesis import Nemesis
from .programs import Programs
from .releases import Deployment
from .rules import check_coverage, check_migration, check_state
from .runner import Outcome, read_tables, running


def is_on_leader(seed: int) -> bool:
    """Whether this seed has ``apply_on="leader"``, with a clock and ``uuid4`` in ``apply``."""
    return seed % 2 == 0


def run(folder: Path, seed: int, rounds: int, note: Callable[[str], None], prelude: str = "") -> Outcome:
    """Every fault ``rounds`` times, and a rolling upgrade. Raises :class:`CheckFailed` if the run cannot finish."""
    programs = Programs(folder, store.__name__, prelude=prelude)
    clients = Clients(programs, seed, "linearizable")
    counts = asyncio.run(_drive(programs, clients, seed, lambda nemesis: nemesis.run(nemesis.plan(rounds)), note))
    return _judge(programs, clients, counts, seed, migrates=True)


def run_careless(
    folder: Path,
    seed: int,
    mistakes: Sequence[str],
    note: Callable[[str], None],
    libraries: tuple[str, str] = ("", ""),
    prelude: str = "",
) -> Outcome:
    """Each of ``mistakes`` once, among faults. ``libraries`` are the SQLite before and after the mistake "sqlite"."""
    programs = Deployment(folder, libraries, prelude)
    clients = CarelessClients(programs, seed)

    async def disturb(nemesis: Nemesis) -> None:
        await Mistakes(programs, clients, nemesis, seed, note, on_leader=is_on_leader(seed)).make(mistakes)

    counts = asyncio.run(_drive(programs, clients, seed, disturb, note))
    counts["restarts"] = programs.restarts.total()
    return _judge(programs, clients, counts, seed, "migration" in mistakes)


def run_control(folder: Path, seed: int, note: Callable[[str], None]) -> Outcome:
    """Stale reads during a partition. The node that is cut off keeps answering, so the history must be illegal."""
    programs = Programs(folder, store.__name__)
    clients = Clients(programs, seed, "stale")
    counts = asyncio.run(_drive(programs, clients, seed, lambda nemesis: nemesis.run(["partition"]), note))
    return Outcome(*_check_history(folder, clients, "illegal"), counts)


async def _drive(
    programs: Programs,
    clients: Clients,
    seed: int,
    disturb: Callable[[Nemesis], Awaitable[None]],
    note: Callable[[str], None],
) -> Counter[str]:
    programs.environment[store.APPLY_ON] = "leader" if is_on_leader(seed) else "all"
    async with running(programs, seed, lambda: len(clients.answers), note) as (nemesis, group):
        working = group.create_task(clients.run())
        await disturb(nemesis)
        await clients.see_version(min(programs.releases.values()))
        clients.ending = True
        await working
        await clients.read_everywhere()
    return nemesis.counts + clients.counts


def _judge(programs: Programs, clients: Clients, counts: Counter[str], seed: int, migrates: bool) -> Outcome:
    applied, on_leader = clients.applied(), is_on_leader(seed)
    files = {node: read_tables(programs.state_folder(node) / store.FILE, store.TABLES) for node in programs.nodes}
    history, violations = _check_history(programs.folder, clients, "ok")
    violations += [*check_state(files, applied, on_leader=on_leader), *programs.errors(), *check_coverage(counts)]
    if migrates:
        migrated_at = {line["index"] for line in programs.events("store_migrated")}
        violations += check_migration(files["n1"], applied, migrated_at, on_leader=on_leader)
    return Outcome(history, violations, counts)


def _check_history(folder: Path, clients: Clients, expected: str) -> tuple[str, list[str]]:
    path = folder / "history.jsonl"
    path.write_text("".join(json.dumps(operation) + "\n" for operation in clients.history), encoding="utf-8")
    command = [sys.executable, "-P", "-m", "fencepost", "jepsen", "check", "-v", str(path)]
    done = subprocess.run(command, capture_output=True, text=True)
    verdict = done.stdout.removeprefix(str(path)).strip()
    violations = [] if verdict == expected else [f"the history is {verdict!r}, not {expected!r}\n{done.stderr}"]
    return f"history {verdict}", violations
