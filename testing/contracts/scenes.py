"""Freezes a node before each line (*step*) that its handler executes, one line per run."""

import time
from collections.abc import Iterator
from typing import NamedTuple

from .node import Node, PendingCall
from .stage import Findings, Setting, Stage, require_done, token
from .world import NotShown


class Scene(NamedTuple):
    """A fresh ``World`` in which the leader of term 1 is frozen while it executes the command with id ``a``."""

    stage: Stage
    old: Node
    other: Node
    """A second node. It is opened before the first node freezes, because the frozen node's locks could keep it from
    opening.
    """
    call: PendingCall
    patience_s: float
    """How long another node may take before it counts as blocked."""


class Steps(NamedTuple):
    number: int
    """The number of lines that the handler executes in one attempt; 0 if it runs no traced code."""
    patience_s: float


def steps_of(setting: Setting) -> Steps:
    """Count and time the lines of one attempt in a fresh ``World``. Raises :class:`Broken` if the attempt fails."""
    with setting.stage() as stage:
        node = stage.node()
        stage.claim(node, 1)
        began = time.monotonic()
        reply = node.start_and_stop(token(1), "n1", stage.attempt("a"), 0).wait(setting.bound_s)
        took_s = time.monotonic() - began
        node.stepper.disarm()
        require_done(reply, "a")
        return Steps(node.stepper.steps, min(setting.bound_s, max(setting.patience_s, 10 * took_s)))


def each_step(setting: Setting, findings: Findings, *, lane: str = "", ending: bool = False) -> Iterator[Scene]:
    """Yield a node frozen before each line of its handler in turn. A violation found while the node is frozen names
    that line.

    Pass ``ending`` if the caller will crash the node: lines at which no error can be injected are then skipped. Raises
    :class:`NotShown` if the node never freezes.
    """
    total, patience_s = steps_of(setting)
    chosen = [setting.only_step] if setting.only_step else _spread(total, setting.steps_max)
    played = 0
    for step in chosen:
        with setting.stage() as stage:
            old, other = stage.node(), stage.node()
            stage.claim(old, 1)
            call = old.start_and_stop(token(1), "n1", stage.attempt("a", lane=lane), step)
            # The handler may execute fewer lines in this run than were counted, and so never freeze.
            if old.stepper.stopped and (old.stepper.may_end or not ending):
                played += 1
                known = len(findings.wrong)
                yield Scene(stage, old, other, call, patience_s)
                place = f"@{step} ({old.stepper.place})"
                findings.wrong[known:] = [(broken, f"{place}: {text}") for broken, text in findings.wrong[known:]]
    findings.note = f"at each of {total} steps" if played == total else f"at {played} of {total} steps"
    if not played:
        raise NotShown(f"it finished without reaching any of its {total} steps")


def _spread(total: int, most: int) -> list[int]:
    """Choose up to ``most`` evenly spaced numbers out of ``total`` handler lines. If ``most`` is 0, choose all."""
    if not most or total <= most:
        return list(range(1, total + 1))
    if most == 1:
        return [1 + total // 2]
    return sorted({1 + round(place * (total - 1) / (most - 1)) for place in range(most)})
