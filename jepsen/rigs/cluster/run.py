"""One run: start a cluster and its resources, apply load and faults together, then check the records."""

import asyncio
import json
import os
import random
import time
from collections.abc import Callable, Sequence
from contextlib import AsyncExitStack
from dataclasses import dataclass
from pathlib import Path
from typing import Any, NamedTuple

from ....raft.core.entry import EntryKind
from ....testing.cluster.local import node_command
from ....testing.cluster.network import LocalNetwork
from ..nodes import LocalCluster
from ..servers import PostgresServer
from .api_server import ApiServer
from .evidence import Evidence, gather
from .host import Host
from .judge import ONCE, CheckResults, judge
from .load import Load
from .nemesis import SCHEDULE, Faults, Nemesis
from .workload import commands as make_commands
from .workload import definitions

CLIENT_TIMEOUT_S = 60.0
STOPS_WITHIN_S = 60.0
CLUSTER_TIME_AHEAD_MAX_S = 60.0
REPEATS = 500
PROGRESS_EVERY_S = 15.0


@dataclass(frozen=True, slots=True)
class Settings:
    commands: int
    seed: int
    rate: float = 200.0
    """The maximum number of commands per second; 0 means unlimited."""
    every_s: tuple[float, float] = (2.0, 5.0)
    """The shortest and longest pause between two faults."""
    schedule: Sequence[str] = SCHEDULE
    prelude: str = ""
    """Python that every node runs first; tests plant faults with it."""


class Outcome(NamedTuple):
    evidence: Evidence
    verdict: CheckResults
    report: dict[str, Any]


async def run(folder: Path, settings: Settings, out: Callable[[str], None] = print) -> Outcome:
    """Run one fault test in the empty directory ``folder``. The database server's system account must be able to enter
    that directory.
    """
    began = time.monotonic()
    commands = list(make_commands(settings.seed, settings.commands))
    async with AsyncExitStack() as stack:
        database = PostgresServer(folder)
        api = ApiServer(folder)
        for server in (database, api):
            await stack.enter_async_context(server)
        cluster = LocalCluster(
            folder / "cluster",
            definitions=definitions(api=f"http://127.0.0.1:{api.port}", database=database.url),
        )
        network = await stack.enter_async_context(LocalNetwork(cluster.folder, cluster.peers))
        hosts = {node: stack.enter_context(Host(cluster.log_path(node))) for node in cluster.nodes}
        cluster.commands = {node: node_command(host.prelude + settings.prelude) for node, host in hosts.items()}
        await stack.enter_async_context(cluster)
        cluster.start()
        await cluster.ready(within_s=60)
        nemesis = Nemesis(
            cluster,
            settings.seed,
            database_url=database.url,
            servers=[database, api],
            network=network,
            hosts=hosts,
            every_s=settings.every_s,
            schedule=settings.schedule,
        )
        client = await stack.enter_async_context(cluster.client(timeout_s=CLIENT_TIMEOUT_S))
        load = Load(client, rate=settings.rate)
        await _load_with_faults(load, nemesis, commands, out)
        loaded_s = time.monotonic() - began
        chance = random.Random(settings.seed)
        repeated = await load.repeat(chance.sample(commands, min(REPEATS, len(commands))))
        status = await cluster.ready()
        await cluster.caught_up(int(status["commit_index"]), within_s=120)
        exit_codes = await cluster.stop(within_s=STOPS_WITHIN_S)
        evidence = await gather(
            cluster,
            commands={command.operation_id: command for command in commands},
            answers=load.answers,
            samples=nemesis.samples,
            database_url=database.url,
            calls=api.log_path,
        )
    verdict = judge(evidence)
    for message in repeated:
        verdict.found(ONCE, message)
    for message in nemesis.faults.casualties:
        verdict.found("nodes survive", message)
    ahead_s = evidence.entries[-1].time_ns / 1e9 - time.time()
    if ahead_s > CLUSTER_TIME_AHEAD_MAX_S:
        verdict.found("cluster time", f"one wrong clock moved it {ahead_s:.0f} s ahead")
    for node, code in exit_codes.items():
        if code:
            verdict.found("nodes stop", f"{node} was asked to stop and ended with {code}")
    report = report_of(settings, evidence, verdict, load, nemesis.faults, loaded_s, time.monotonic() - began)
    return Outcome(evidence, verdict, report)


async def _load_with_faults(load: Load, nemesis: Nemesis, commands: list[Any], out: Callable[[str], None]) -> None:
    """Run the load to completion, injecting faults meanwhile."""
    ends = asyncio.Event()
    began = told = time.monotonic()

    def tell(done: int) -> None:
        nonlocal told
        if time.monotonic() - told >= PROGRESS_EVERY_S:
            told = time.monotonic()
            out(f"{told - began:5.0f} s: {done} of {len(commands)} commands, {nemesis.faults.counts.total()} faults")

    async def work() -> None:
        try:
            await load.run(commands, tell)
        finally:
            ends.set()

    async with asyncio.TaskGroup() as group:
        group.create_task(work())
        group.create_task(nemesis.run(ends))


def report_of(
    settings: Settings,
    evidence: Evidence,
    verdict: CheckResults,
    load: Load,
    faults: Faults,
    loaded_s: float,
    whole_s: float,
) -> dict[str, Any]:
    """The report, for JSON. Seconds are rounded to thousandths."""
    terms = [entry.term for entry in evidence.entries if entry.kind == EntryKind.NO_OP]
    figures = verdict.figures
    return {
        "commands": len(evidence.commands),
        "seed": settings.seed,
        "rate": settings.rate,
        "holds": verdict.holds,
        "violations": verdict.counts.total(),
        "violated": {name: {"count": verdict.counts[name], "first": rows} for name, rows in verdict.violations.items()},
        **faults.as_json(),
        "leaderships": len(terms),
        "log_entries": len(evidence.entries),
        "lanes": len({(each.resource, each.lane) for each in evidence.commands.values() if each.lane}),
        "unlaned": sum(1 for each in evidence.commands.values() if not each.lane),
        "stale_refusals": sum(each["stale_refusals"] for each in figures.values()),
        "stale_calls": sum(each["stale_calls"] for each in figures.values()),
        "duplicates_recognised": sum(each["duplicates_recognised"] for each in figures.values()),
        "resources": figures,
        "longest_gap_s": round(load.longest_gap_s, 3),
        "longest_gaps_s": {name: round(gap, 3) for name, gap in sorted(load.gaps_s.items())},
        "submitted_again": load.retried,
        "repeats_replayed": load.replayed,
        "load_s": round(loaded_s, 3),
        "whole_s": round(whole_s, 3),
        "processors": os.cpu_count(),
    }


def write_report(path: Path, report: dict[str, Any]) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(json.dumps(report, indent=2) + "\n", encoding="utf-8")
