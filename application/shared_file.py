"""Writes an outbox as the file of definitions that nodes share when workers run its handlers.

The result depends only on the module and the arguments, never on the environment, so that CI can compare it.
"""

import json
import re
from collections.abc import Iterator, Mapping
from typing import Any

from ..base.settings import format_duration, format_size, settings_of
from ..base.times import duration_ns
from ..base.units import SECOND
from ..outbox.dispatch.policy import OnDead, RetryPolicy
from ..outbox.resource import Guarantee
from ..outbox.state.backlog_limits import Limits
from ..outbox.state.on_end import OnEndInLane
from ..resources.common.registration import parse_rate
from ..resources.python.adapter import HORIZON_NS
from ..server.config.deliveries import DeliverySettings
from .definitions import Attached
from .effects import Effect
from .outbox import Outbox

Table = dict[str, Any]


def tables_of(outbox: Outbox, service: Mapping[str, object]) -> tuple[Table, list[str]]:
    """The file's tables, and a sentence for each thing that they leave out. Every resource gets ``service``."""
    resources, left_out = {}, []
    for name in outbox._attached | outbox._effects:
        attached, effects = outbox._attached.get(name), outbox._effects.get(name, {})
        if attached is None:
            for effect in (each for each in effects.values() if each.retry or each.on_end):
                left_out.append(f"set retry and on_end of {name}.{effect.name} where its resource is defined")
        elif attached.guarantee is None:
            left_out.append(f"workers cannot run the resource {name}; define it in each node's own file")
        elif not effects:
            left_out.append(f"the resource {name} has no effects")
        else:
            resources[name] = {"kind": "service", **service, **_resource(attached, outbox._concurrency[name])}
            # These get no batches. One lost answer would put a whole naked batch in doubt. A database's handlers need a
            # connection each, so batches would exhaust its pool and delay claims.
            if attached.guarantee is Guarantee.NAKED or name in outbox._connects:
                resources[name].pop("batch_limit", None)
            resources[name]["effects"] = {key: _effect(each) for key, each in effects.items()}
            for effect in (each for each in effects.values() if each._to_machine):
                left_out.append(f"declare {name}.{effect.name} with its on_end in the program that has the machine")
    deliveries = {name: _delivery(each) for name, each in outbox._deliveries.items()}
    return _given(sources=outbox._sources or None, resources=resources or None, deliveries=deliveries or None), left_out


def _delivery(settings: DeliverySettings) -> Table:
    keys = settings_of(DeliverySettings).items()
    return {key: value for key, (field, each) in keys if (value := getattr(settings, field)) != each.default}


def _resource(attached: Attached, concurrency: int) -> Table:
    dispatch, limits = attached.dispatch, attached.dispatch.limits
    return _given(
        guarantee=str(attached.guarantee),
        allow_duplicates=attached.guarantee is Guarantee.NAKED or None,
        concurrency=concurrency,
        horizon=None if attached.horizon_ns == HORIZON_NS else format_duration(attached.horizon_ns),
        required=attached.required,
        activation_timeout=format_duration(duration_ns(attached.activation_timeout_s)),
        **_retry(attached.retry.policy()),
        on_dead=None if dispatch.on_dead is OnDead.BLOCK else str(dispatch.on_dead),
        rate=_rate(dispatch.interval_ns) if dispatch.interval_ns else None,
        burst=dispatch.burst if dispatch.interval_ns else None,
        max_pending=None if limits.commands == Limits().commands else limits.commands,
        max_pending_size=None if limits.payload_bytes == Limits().payload_bytes else format_size(limits.payload_bytes),
    )


def _rate(interval_ns: int) -> str:
    readable = f"{round(SECOND / interval_ns) or 1}/s"
    return readable if parse_rate(readable) == interval_ns else f"1/{format_duration(interval_ns)}"


def _effect(effect: Effect[Any, Any]) -> Table:
    on_end = None if effect._to_machine else effect.on_end
    return _given(
        timeout=None if effect.timeout_s is None else format_duration(duration_ns(effect.timeout_s)),
        retry=effect.retry and _retry(effect.retry),
        on_end=on_end and {"resource": on_end.resource, "effect": on_end.effect, "states": list(on_end.states)},
        on_end_in_lane=isinstance(on_end, OnEndInLane) or None,
    )


def _retry(policy: RetryPolicy) -> Table:
    # A file allows no pause of zero, and no first pause above the longest, so write values that act the same.
    longest_ns = max(policy.backoff_max_ns, 1)
    first_ns = min(max(policy.backoff_ns, 1), longest_ns)
    return _given(
        max_attempts=policy.max_attempts, backoff=format_duration(first_ns), backoff_max=format_duration(longest_ns)
    )


def _given(**keys: object) -> Table:
    return {key: value for key, value in keys.items() if value is not None}


def toml_lines(table: Table, path: tuple[str, ...] = ()) -> Iterator[str]:
    """The table as TOML. Its other values must be texts, whole numbers, booleans or lists, which JSON writes alike."""
    keys = [f"{key} = {_toml(value)}" for key, value in table.items() if not isinstance(value, dict)]
    if keys or (path and not table):
        yield from ("", f"[{'.'.join(part if re.fullmatch('[A-Za-z0-9_-]+', part) else _toml(part) for part in path)}]")
        yield from keys
    for key, value in table.items():
        if isinstance(value, dict):
            yield from toml_lines(value, (*path, key))


def _toml(value: object) -> str:
    return json.dumps(value, ensure_ascii=False, default=str)


def differences(found: Table, wanted: Table, prefix: str = "") -> Iterator[str]:
    """A line for each key in which the file, ``found``, differs. It never quotes a URL of the file."""
    for key in wanted | found:
        ours, theirs = wanted.get(key), found.get(key)
        if isinstance(ours, dict) and isinstance(theirs, dict):
            yield from differences(theirs, ours, f"{prefix}{key}.")
        elif ours is None:
            yield f"{prefix}{key}: only in the file"
        elif theirs is None:
            yield f"{prefix}{key}: missing from the file"
        elif ours != theirs:
            shown = "another value" if key.startswith("url") else _toml(theirs)
            yield f"{prefix}{key}: the file has {shown}, and should have {_toml(ours)}"
