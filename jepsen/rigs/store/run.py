"""One run: the store's clients under the nemesis, and then the verdict."""

from __future__ import annotations

import asyncio
import json
import subprocess
import sys
from collections import Counter
from collections.abc import Callable
from pathlib import Path

from . import store
from .clients import Clients
from .nemesis import Nemesis
from .programs import Programs
from .rules import check_coverage, check_state
from .runner import Outcome, read_tables, running


def run(folder: Path, seed: int, rounds: int, note: Callable[[str], None], prelude: str = "") -> Outcome:
    """Every fault ``rounds`` times, and a rolling upgrade. Raises :class:`CheckFailed` if the run cannot finish."""
    programs = Programs(folder, store.__name__, prelude=prelude)
    clients = Clients(programs, seed, "linearizable")
    counts = asyncio.run(_drive(programs, clients, seed, lambda nemesis: nemesis.plan(rounds), note))
    files = {node: read_tables(programs.state_folder(node) / store.FILE, store.TABLES) for node in programs.nodes}
    applied = [answer for _, answer in clients.answers if "rejected" not in answer]
    migrated_at = {line["index"] for line in programs.events("store_migrated")}
    history, violations = _check_history(folder, clients, "ok")
    violations += [*check_state(files, applied, migrated_at), *programs.errors(), *check_coverage(counts)]
    return Outcome(history, violations, counts)


def run_control(folder: Path, seed: int, note: Callable[[str], None]) -> Outcome:
    """Stale reads during a partition. The node that is cut off keeps answering, so the history must be illegal."""
    programs = Programs(folder, store.__name__)
    clients = Clients(programs, seed, "stale")
    counts = asyncio.run(_drive(programs, clients, seed, lambda nemesis: ["partition"], note))
    return Outcome(*_check_history(folder, clients, "illegal"), counts)


async def _drive(
    programs: Programs, clients: Clients, seed: int, plan: Callable[[Nemesis], list[str]], note: Callable[[str], None]
) -> Counter[str]:
    async with running(programs, seed, lambda: len(clients.answers), note) as (nemesis, group):
        working = group.create_task(clients.run())
        await nemesis.run(plan(nemesis))
        await clients.see_version(min(programs.releases.values()))
        clients.ending = True
        await working
        await clients.read_everywhere()
    return nemesis.counts + clients.counts


def _check_history(folder: Path, clients: Clients, expected: str) -> tuple[str, list[str]]:
    path = folder / "history.jsonl"
    path.write_text("".join(json.dumps(operation) + "\n" for operation in clients.history), encoding="utf-8")
    command = [sys.executable, "-P", "-m", "fencepost", "jepsen", "check", "-v", str(path)]
    done = subprocess.run(command, capture_output=True, text=True)
    verdict = done.stdout.removeprefix(str(path)).strip()
    violations = [] if verdict == expected else [f"the history is {verdict!r}, not {expected!r}\n{done.stderr}"]
    return f"history {verdict}", violations
