"""Draws the state diagram in docs/lifecycle.md from the table of transitions."""

import re

from fencepost.outbox.state.transitions import TRANSITIONS, Trigger

from .tree import ROOT

PAGE = ROOT / "docs" / "lifecycle.md"

LABELS = {
    Trigger.DISPATCH: "dispatch",
    Trigger.SUCCESS: "success",
    Trigger.FAILURE: "rejected",
    Trigger.DEATH: "no attempts left",
    Trigger.RETRY: "error",
    Trigger.RELEASE: "not attempted",
    Trigger.POSTPONE: "not attempted",
    Trigger.DOUBT: "no answer",
    Trigger.TAKE_OVER: "failover",
    Trigger.TAKE_OVER_NAKED: "failover",
    Trigger.UNCERTAIN_NAKED: "restore",
    Trigger.CANCEL: "cancel",
    Trigger.CANCEL_UNSURE: "cancel",
    Trigger.DROP: "cancel",
    Trigger.EXPIRE: "deadline",
    Trigger.GIVE_UP: "resolve as failed",
    Trigger.ABSENT: "query finds nothing",
    Trigger.REDRIVE: "redrive",
    Trigger.REDO: "redo a lost effect",
    Trigger.DISCARD: "discard",
}
"""The manual's word for each trigger that can change a state."""


def diagram() -> str:
    """Mermaid source with one arrow for each pair of different states that a trigger connects."""
    arrows: dict[tuple[str, str], list[str]] = {}
    for trigger, moves in TRANSITIONS.items():
        for before, after in moves.items():
            if before is not after:
                resolved = trigger is Trigger.SUCCESS and before.value in ("in-doubt", "dead")
                label = "resolve as done" if resolved else LABELS[trigger]
                arrows.setdefault((before.value, after.value), []).append(label)
    # Mermaid's identifiers cannot contain a hyphen.
    names = {state: state.replace("-", "_") for pair in arrows for state in pair}
    lines = [f'state "{state}" as {name}' for state, name in names.items() if name != state]
    lines.append("[*] --> committed: submit")
    lines += [f"{names[before]} --> {names[after]}: {', '.join(labels)}" for (before, after), labels in arrows.items()]
    return "stateDiagram-v2\n" + "".join(f"    {line}\n" for line in lines)


def page() -> str:
    """The page with a current diagram."""
    text, count = re.subn(r"(?s)```mermaid\n.*?```", f"```mermaid\n{diagram()}```", PAGE.read_text(encoding="utf-8"))
    assert count == 1, f"{PAGE} must have exactly one diagram"
    return text
