"""The effects of an S3 resource: what a command does to the values inside the object."""

import re
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Any

import msgspec
from msgspec import Raw

from ...base.field_kinds import FieldKinds
from ...base.settings import setting
from ...base.values import encode, parse
from ...outbox.resource import Attempt
from ..common.errors import unusable
from ..common.shared_settings import STEPS
from ..common.templates.escaping import Document
from ..common.templates.template import NotBindable, Template, Values, field_kinds


@dataclass(frozen=True, slots=True)
class S3Effect:
    """An effect on an S3 resource: a list of steps that are applied atomically.

    An ``at-least`` step fails the command if the stored integer is below the step's value. A value whose template is
    just one field keeps that field's JSON type.
    """

    steps: Sequence[Sequence[str]] = setting(
        "steps",
        STEPS,
        'changes to the values in the object, applied atomically: ["set", key, value], ["append", key, value], '
        '["add", key, number], ["at-least", key, number], ["delete", key]; {names} are fields of the payload',
    )


class Step:
    """One step of an S3 effect. Raises :class:`ConfigurationError` if its definition can never work."""

    def __init__(self, resource: str, effect: str, words: Sequence[str]) -> None:
        try:
            self._operation = words[0] if words else ""
            if self._operation not in _ACTIONS or len(words) != (2 if self._operation == "delete" else 3):
                raise ValueError(f"{' '.join(words)!r} is not one of {', '.join(_ACTIONS)} with a key and a value")
            self._key = Template(words[1])
            self._value = Document(words[2]) if len(words) == 3 else None
        except ValueError as error:
            raise unusable(resource, effect, "steps are", error) from error

    @property
    def grows(self) -> bool:
        return self._operation in ("set", "append", "add")

    def field_kinds(self) -> FieldKinds:
        return field_kinds(self._key, self._value)

    def bind(self, named: Values) -> tuple[str, Any]:
        """Fill in the step's key and value from the payload. Raises :class:`NotBindable`."""
        key = self._key.fill(named)
        value = None if self._value is None else self._value.value(named)
        return key, _whole(key, value) if self._operation in ("add", "at-least") else value

    def run(self, values: dict[str, Raw], named: Values) -> Any:
        """Apply the step to ``values`` and return its result. Raises :class:`NotBindable`."""
        return _ACTIONS[self._operation](values, *self.bind(named))


def _set(values: dict[str, Raw], key: str, value: Any) -> None:
    values[key] = Raw(encode(value))


def _append(values: dict[str, Raw], key: str, value: Any) -> int:
    try:
        items = [*msgspec.json.decode(values.get(key, b"[]"), type=list[Raw]), Raw(encode(value))]
    except msgspec.ValidationError:
        raise NotBindable(f"{key!r} is not a list") from None
    values[key] = Raw(msgspec.json.encode(items))
    return len(items)


def _add(values: dict[str, Raw], key: str, value: int) -> int:
    total = _counter(values, key) + value
    _set(values, key, total)
    return total


def _at_least(values: dict[str, Raw], key: str, least: int) -> int:
    there = _counter(values, key)
    if there < least:
        raise NotBindable(f"{key!r} would be {there}, less than {least}")
    return there


def _delete(values: dict[str, Raw], key: str, _: Any) -> bool:
    return values.pop(key, None) is not None


_ACTIONS: dict[str, Callable[[dict[str, Raw], str, Any], Any]] = {
    "set": _set,
    "append": _append,
    "add": _add,
    "at-least": _at_least,
    "delete": _delete,
}


def _counter(values: dict[str, Raw], key: str) -> int:
    return _whole(key, parse(bytes(values.get(key, b"0"))))


def _whole(key: str, value: Any) -> int:
    if isinstance(value, str) and re.fullmatch(r"-?\d{1,39}", value):
        return int(value)
    if isinstance(value, bool) or not isinstance(value, int):
        raise NotBindable(f"{key!r}: {str(value)[:60]!r} is not a whole number")
    return value


def run_all(steps: Sequence[Step], values: dict[str, Raw], attempt: Attempt) -> tuple[dict[str, Raw], bytes]:
    """Apply the steps to a copy of ``values``. Returns the copy and the result as JSON."""
    after = dict(values)
    named = Values(attempt)
    results = [step.run(after, named) for step in steps]
    return after, encode({"results": results})
