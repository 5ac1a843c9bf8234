"""One seed: draw a fleet and a story, and check what came of it."""

import asyncio
import sys
import tempfile
import traceback
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from pathlib import Path
from random import Random
from typing import Any
from unittest.mock import patch

from ....api.proposals.envelope import ProposalRetention
from ....base.units import SECOND
from ....machines.verdicts import scans
from ....testing.embedded.simulator import simulate
from ....testing.virtual.violation import Violation
from ...sim.quiet import logging_to
from .callers import Callers
from .fleet import Fleet
from .leading import LeaderStory
from .rules import DIFFERING, History, contradictions, false_alarms
from .serial import Promises, disorders
from .story import Story, until

LEADER_SEEDS_FROM = 1_000_000
"""Seeds from here on test ``apply_on="leader"``. They have their own range, so that lower seeds keep their stories."""
DEFAULT_SEEDS_FROM = 2_000_000
"""From here on, no program ever sets ``apply_on``."""
SCAN_EVERY_S = 10
"""In place of the product's ten minutes, which would take most of a seed's time."""
TIMING: dict[str, Any] = {"heartbeat_s": 0.125, "election_timeout_s": 0.5}
_COPY_CAUSES = {"lost", "flipped", "switch", *DIFFERING}
_MEMORY = Path("/dev/shm")


def run(seed: int, history: History) -> None:
    """Raises :class:`Violation`, or whatever else has gone wrong. ``history`` has the evidence either way."""
    with (
        tempfile.TemporaryDirectory(prefix="fencepost-releases-", dir=_MEMORY if _MEMORY.is_dir() else None) as folder,
        patch.object(scans, "SCAN_EVERY_NS", SCAN_EVERY_S * SECOND),
    ):
        leading = partial(_draw_leader_story, switches=seed < DEFAULT_SEEDS_FROM)
        draw = leading if seed >= LEADER_SEEDS_FROM else _draw_story
        simulate(_run(partial(draw, Random(f"releases {seed}"), history, Path(folder))), seed=seed)


def problem_in(seed: int, history: History) -> str:
    """Empty if the seed passes."""
    try:
        run(seed, history)
    except Violation as error:
        return str(error)
    except Exception as error:
        return f"{error!r}\n{traceback.format_exc()}"
    return ""


def _draw_options(chance: Random, history: History) -> dict[str, Any]:
    options: dict[str, Any] = chance.choice(
        [{}, {"snapshot_entries": 20, "retained_entries": 1}, {"snapshot_entries": 60, "retained_entries": 30}]
    )
    if not options:
        history.causes.add("whole log")
    if chance.random() < 0.3:
        options["retention"] = ProposalRetention(ids=25)
        history.causes.add("short retention")
    return options


def _draw_story(chance: Random, history: History, folder: Path) -> tuple[Fleet, Callers, Story]:
    mode = chance.random()
    is_harmless, stops = mode < 0.15, mode > 0.92
    on_disk, options = chance.random() < 0.8, _draw_options(chance, history)
    if stops == on_disk:  # Otherwise the default is what this seed needs.
        options["on_error"] = "stop" if stops else "abandon"
    traits = frozenset(["raising"] if stops or (not is_harmless and chance.random() < 0.5) else [])
    history.causes |= traits
    size = chance.choice([3, 3, 5])
    fleet = Fleet(size, traits, chance, history, on_disk=on_disk, folder=folder, **TIMING, **options)
    fleet.note(f"{size} nodes {'on disk' if on_disk else 'in memory'} with {sorted(traits)} and {options}")
    callers = Callers(fleet, poison_share=0 if stops else 0.08)
    return fleet, callers, Story(fleet, callers, is_harmless=is_harmless, stops=stops)


def _draw_leader_story(chance: Random, history: History, folder: Path, switches: bool) -> tuple[Fleet, Callers, Story]:
    birth = chance.choice([["leader", "free"]] * 3 + [[], ["random"]] * switches)
    traits = frozenset(["stamps", *birth, *(each for each in ("raising", "ending", "timer") if chance.random() < 0.5)])
    history.causes |= traits
    size, options = chance.choice([3, 3, 5]), _draw_options(chance, history)
    fleet = Fleet(size, traits, chance, history, on_disk=True, folder=folder, **TIMING, **options)
    fleet.note(f"{size} nodes with {sorted(traits)} and {options}")
    fleet.majorities = promises = Promises(history, asyncio.get_running_loop().time, may_split="random" in traits)
    callers = Callers(fleet, poison_share=0.08)
    return fleet, callers, LeaderStory(fleet, callers, promises, switches=switches)


async def _run(draw: Callable[[], tuple[Fleet, Callers, Story]]) -> None:
    fleet, callers, story = draw()
    try:
        with logging_to(fleet.log):
            try:
                await fleet.start()
                async with asyncio.TaskGroup() as group:
                    watchers = [group.create_task(each()) for each in (fleet.supervise, fleet.monitor, fleet.watch)]
                    await _play(fleet, callers, story, group)
                    await _judge(fleet, callers, story)
                    for task in watchers:
                        task.cancel()
            except ExceptionGroup as errors:
                raise errors.exceptions[0] from None
            finally:
                await fleet.close()
    finally:
        for release in fleet.releases.values():
            sys.modules.pop(release.__name__)


async def _play(fleet: Fleet, callers: Callers, story: Story, group: asyncio.TaskGroup) -> None:
    for _ in range(2):  # The bad migration needs an account with two payments.
        await callers.require_service()
    load = [group.create_task(callers.call()) for _ in range(3)]
    await story.tell()
    await asyncio.sleep(1)
    for task in load:
        task.cancel()


async def _judge(fleet: Fleet, callers: Callers, story: Story) -> None:
    history = fleet.history

    def is_settled() -> bool:
        nodes = [fleet.nodes[name].status for name in fleet.names if fleet.is_up(name)]
        if len(nodes) < len(fleet.names) or len({each.applied_index for each in nodes}) > 1:
            return False
        if not all(each.ready for each in nodes):
            return False
        states = [fleet.state_of(name) for name in fleet.names]
        return "split" in fleet.findings or all(state == states[0] for state in states)

    fleet.note("the story has ended")
    await until("all nodes are ready, and each difference is healed or reported", is_settled)
    copies = history.copies.copy()
    for payment in history.payments[-10:]:
        if payment.has_id:
            await callers.pay(fleet.chance.choice(fleet.names), payment)
    await callers.require_service()
    with suppress(Violation):  # The rules below name the payment.
        await until("the mails are sent", lambda: all(row.id in history.mails for row in fleet.state_of("n1").journal))
    await story.see_consequences()
    await until("the nodes agree again", is_settled)
    if any("PROPOSAL_ABANDONED" in each.answers for each in history.payments):
        await until("an abandoned command is reported", lambda: "abandoned" in fleet.findings)
    if "a sound node has lost" in history.causes:
        await until("a sound node that has lost is reported", lambda: "overruled" in fleet.findings)
    problems = [*history.problems, *false_alarms(history)]
    for name in fleet.names:
        problems += [f"{name}: {each}" for each in contradictions(history, fleet.state_of(name))]
        if isinstance(story, LeaderStory):
            problems += [f"{name}: {each}" for each in disorders(history, fleet.state_of(name))]
    for flaw in () if history.excuses else fleet.state_of("n1").flaws():
        history.excuses.add(f"edit by {history.spread_by.get(flaw)}")
    if history.copies != copies:
        problems.append(f"copies go on in a settled cluster: {history.copies - copies}")
    if history.copies and "whole log" in history.causes and not history.causes & _COPY_CAUSES:
        problems.append(f"copies without a cause: {history.copies}")
    if problems:
        raise Violation("\n".join(problems[:5]))
