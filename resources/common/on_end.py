"""Parses and checks the ``on_end`` setting, which names the follow-up command of an effect."""

from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from ...base.settings import TEXT, Kind, did_you_mean, setting, show
from ...outbox.state.on_end import ENDINGS, AnyOnEnd, OnEnd, OnEndByEffect, OnEndInLane


def parse_states(value: Any, _folder: Path = Path()) -> tuple[str, ...]:
    """Parse the list of final states that trigger a follow-up, and return it in a fixed order. Raises ValueError."""
    if not isinstance(value, list | tuple | set | frozenset) or not value:
        raise ValueError(f'{show(value)} is not a list of states such as ["succeeded", "failed"]')
    for state in value:
        if state not in ENDINGS:
            raise ValueError(f"{show(state)} is not one of {', '.join(ENDINGS)}{did_you_mean(str(state), ENDINGS)}")
    return tuple(state for state in ENDINGS if state in value)


@dataclass(frozen=True, kw_only=True)
class OnEndSettings:
    resource: str = setting("resource", TEXT, "the resource that receives the follow-up")
    effect: str = setting("effect", TEXT, "the effect of that resource that receives the follow-up")
    states: tuple[str, ...] = setting(
        "states", Kind("list of states", parse_states, text=False), "the endings to report", default=ENDINGS
    )

    def definition(self, *, in_lane: bool) -> AnyOnEnd:
        return (OnEndInLane if in_lane else OnEnd)(self.resource, self.effect, self.states)


def target_problems(key: str, resource: str, effect: str, effects: Mapping[str, Collection[str]]) -> Iterator[str]:
    """Report it if the setting ``key`` names a resource or an effect that is not in ``effects``."""
    if resource not in effects:
        yield f"{key}: there is no resource {resource!r}{did_you_mean(resource, effects)}"
    elif effect not in effects[resource]:
        yield f"{key}: resource {resource!r} has no effect {effect!r}{did_you_mean(effect, effects[resource])}"


def on_end_problems(on_end: OnEndByEffect, effects: Mapping[str, Collection[str]]) -> Iterator[str]:
    """Report each follow-up that names an unknown resource or effect, and each cycle of follow-ups.

    ``effects`` has the effect names of every resource.
    """
    for start, target in on_end.items():
        resource, effect = target.resource, target.effect
        key = "resources.{}.effects.{}.on_end".format(*start)
        yield from target_problems(key, resource, effect, effects)
        path, step = [start], (resource, effect)
        while step in on_end and step not in path:
            path.append(step)
            step = on_end[step].resource, on_end[step].effect
        if step == start == min(path):
            yield f"{key}: follow-ups would never end: {' -> '.join('.'.join(each) for each in [*path, start])}"
