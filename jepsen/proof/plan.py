"""The faults of a run and their times, as data derived from the seed.

Faults are self-contained and select nodes by number or role, so a plan still works with fewer faults or nodes.
"""

import json
from collections.abc import Iterable, Mapping
from typing import Any, NamedTuple

from ...base.units import SECOND

Parameters = Mapping[str, int | float | str]
"""The parameters of one fault. Names ending in ``_ns`` are nanoseconds."""


class Fault(NamedTuple):
    """One fault to inject."""

    at_ns: int
    """The time since the start of the run."""
    kind: str
    parameters: Parameters


class Plan(NamedTuple):
    """The parameters of a run."""

    seed: int
    nodes: int
    clients: int
    hard_state: str
    """The name of the initial state (not Raft's term and vote); empty for a new cluster."""
    settings: Parameters
    """Node and environment options that differ from the defaults."""
    safety_ns: int
    """The duration of the fault phase."""
    quiet_ns: int
    """The duration of the fault-free phase after recovery."""
    faults: tuple[Fault, ...]
    kept: tuple[int, ...] | None = None
    """If this plan was made by removing faults from another plan: the indexes that the remaining faults had in the
    original.
    """

    def keeping(self, places: Iterable[int]) -> Plan:
        """A copy with only the faults at these indexes."""
        chosen = sorted(set(places))
        numbers = range(len(self.faults)) if self.kept is None else self.kept
        return self._replace(
            faults=tuple(self.faults[place] for place in chosen), kept=tuple(numbers[place] for place in chosen)
        )


def to_json(plan: Plan) -> str:
    """The plan as editable JSON, which :func:`from_json` reads."""
    body = plan._asdict()
    body["faults"] = [fault._asdict() for fault in plan.faults]
    return json.dumps(body, indent=1)


def from_json(text: str) -> Plan:
    """Parse a plan that :func:`to_json` wrote. Raises ValueError if the text is not a plan."""
    try:
        body: dict[str, Any] = json.loads(text)
        faults = tuple(
            Fault(int(each["at_ns"]), str(each["kind"]), dict(each["parameters"])) for each in body["faults"]
        )
        kept = body.get("kept")
        return Plan(**{**body, "faults": faults, "kept": None if kept is None else tuple(kept)})
    except (KeyError, TypeError) as error:
        raise ValueError(f"no plan: {error!r}") from error


def command(plan: Plan, whole: Plan, *, mutant: str = "") -> str:
    """The command line that runs ``plan`` again. ``whole`` is the full plan that the same seed generates, from which
    ``plan`` may have been reduced.
    """
    parts = [f"fencepost jepsen replay {plan.seed}"]
    if plan.nodes != whole.nodes:
        parts.append(f"--nodes {plan.nodes}")
    if plan.clients != whole.clients:
        parts.append(f"--clients {plan.clients}")
    if plan.hard_state != whole.hard_state:
        parts.append("--from-boot")
    if plan.kept is not None and len(plan.faults) != len(whole.faults):
        parts.append(f"--faults {','.join(map(str, plan.kept)) or 'none'}")
    if plan.safety_ns != whole.safety_ns:
        parts.append(f"--safety {plan.safety_ns / SECOND:g}")
    if plan.quiet_ns != whole.quiet_ns:
        parts.append(f"--quiet-for {plan.quiet_ns / SECOND:g}")
    if mutant:
        parts.append(f"--mutant '{mutant}'")
    return " ".join(parts)
