"""Resources and retry policies defined in Python rather than in a configuration file."""

import inspect
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from ..base.errors import ConfigurationError
from ..base.field_kinds import FieldKinds
from ..base.settings import Document, format_duration
from ..base.shapes import Shape
from ..base.times import Duration, duration_ns
from ..base.values import plain
from ..outbox.dispatch.definition import Definition
from ..outbox.dispatch.policy import ActivationPolicy, DispatchPolicy, OnDead, RetryPolicy
from ..outbox.handlers import EffectContext
from ..outbox.resource import Attempt, Guarantee, Resource
from ..outbox.state.backlog_limits import Limits
from ..resources.common.registration import burst_of, parse_rate
from ..resources.common.shared_settings import HOLDS_PASSWORD
from ..resources.python.adapter import HORIZON_NS, Handler, PythonEffect
from ..sources.settings import SourceSettings, read_sources
from .effects import Effect
from .type_kinds import kinds_of_type, required_fields

HANDLER_TIMEOUT_S = 30.0

ResourceFactory = Callable[[str], Resource]
"""Creates a resource for the given cluster id, without connecting."""


class _Default(int):
    """A default value that can be distinguished from the same number passed explicitly."""


_DEFAULT_ATTEMPTS = _Default(10)


@dataclass(frozen=True, slots=True, kw_only=True)
class Retry:
    """A retry policy with exponential backoff and full jitter.

    The delay after attempt n is random, between zero and ``min(backoff_s * 2**(n-1), backoff_max_s)``.
    """

    max_attempts: int = _DEFAULT_ATTEMPTS
    """The number of failed attempts after which a command becomes a dead letter.

    By default a command gets at least 10 attempts, and is retried further for 23 hours or the resource's ``horizon``.
    """
    backoff_s: Duration = 0.1
    backoff_max_s: Duration = 30.0

    def policy(self) -> RetryPolicy:
        """These settings in the form that the dispatcher uses."""
        return RetryPolicy(
            max_attempts=None if isinstance(self.max_attempts, _Default) else self.max_attempts,
            backoff_ns=max(duration_ns(self.backoff_s), 0),
            backoff_max_ns=max(duration_ns(self.backoff_max_s), 0),
        )


@dataclass(frozen=True, slots=True)
class Attached:
    """A resource defined in Python. ``guarantee`` is set only if Python handlers execute the resource's effects."""

    make: ResourceFactory
    retry: Retry
    required: bool
    activation_timeout_s: Duration
    guarantee: Guarantee | None = None
    horizon_ns: int = HORIZON_NS
    dispatch: DispatchPolicy = field(default_factory=DispatchPolicy)

    def definition(self, cluster_id: str) -> Definition:
        activation = ActivationPolicy(self.required, duration_ns(self.activation_timeout_s))
        return Definition(self.make(cluster_id), self.retry.policy(), self.dispatch, activation)

    def described(self, effects: Mapping[str, Effect[Any, Any]]) -> dict[str, Any]:
        """The resource's definition as JSON values, which nodes compare to detect mismatched configurations."""
        return {
            "kind": "attached" if self.guarantee is None else "handlers",
            "guarantee": "" if self.guarantee is None else self.guarantee.value,
            "required": self.required,
            "max_attempts": int(self.retry.max_attempts),
            "effects": {name: effect.described() for name, effect in sorted(effects.items())},
            # Omit the default horizon, so that the definition matches that of older versions, which lack this setting.
            **({} if self.horizon_ns == HORIZON_NS else {"horizon_ns": self.horizon_ns}),
        }


def dispatch_policy(name: str, on_dead: str, rate: str | None, burst: int | None, limits: Limits) -> DispatchPolicy:
    """Raises :class:`ConfigurationError`."""
    try:
        interval_ns = 0 if rate is None else parse_rate(rate)
    except ValueError as error:
        raise ConfigurationError(f"resource {name!r}: {error}") from None
    if on_dead not in list(OnDead):
        raise ConfigurationError(f'resource {name!r}: on_dead is "block" or "continue", not {on_dead!r}')
    if burst is not None and (not interval_ns or burst < 1):
        raise ConfigurationError(f"resource {name!r}: a burst is 1 or more, and needs a rate")
    if min(limits) < 1:
        raise ConfigurationError(f"resource {name!r}: max_pending and max_pending_bytes are whole numbers above zero")
    burst = burst_of(interval_ns, burst)
    return DispatchPolicy(on_dead=OnDead(on_dead), interval_ns=interval_ns, burst=burst, limits=limits)


def source_table(
    name: str, place: Mapping[str, object], durations: Mapping[str, Duration | None], **more: object
) -> dict[str, Any]:
    """The arguments of ``Outbox.source`` as a ``[sources.NAME]`` table. Raises :class:`ConfigurationError`."""
    if sum(value is not None for value in place.values()) != 1:
        raise ConfigurationError(f"source {name!r} needs exactly one of {', '.join(place)}")
    times = {key: format_duration(duration_ns(each)) for key, each in durations.items() if each is not None}
    given = {"kind": "url" if place["path"] is None else "sqlite", **place, **times, **more}
    table = {key: str(value) if isinstance(value, Path) else value for key, value in given.items() if value is not None}
    source_of(name, table)
    return table


def source_of(name: str, table: Mapping[str, Any]) -> SourceSettings:
    """Read a source's table as a file's, except that a program may give a URL with a password."""
    document = Document("", "", Path.cwd())
    document.root = {"sources": {name: table}}
    sources = read_sources(document)
    if problems := [f"{each.key}: {each.text}" for each in document.problems if each.text != HOLDS_PASSWORD]:
        raise ConfigurationError("; ".join(problems), next_step="correct the call of outbox.source")
    return sources[name]


@dataclass(frozen=True, kw_only=True)
class _TypedEffect(PythonEffect):
    """Converts payloads and results by the types of an :class:`Effect`."""

    effect: Effect[Any, Any]
    threads: bool

    def _required_fields(self) -> list[str]:
        with suppress(Exception):  # An unfinished Pydantic model raises. Its commands report that.
            return required_fields(self.effect.payload)
        return []

    def _field_kinds(self) -> FieldKinds:
        with suppress(Exception):  # An unfinished Pydantic model raises. Its commands report that.
            return kinds_of_type(self.effect.payload)
        return super()._field_kinds()

    def _is_typed(self) -> bool:
        return self.effect._is_typed

    def _inherits_context(self) -> bool | None:
        return None if self.effect._outbox is None else self.effect._outbox._inherit_context

    def _on_loop(self, function: Handler) -> bool:
        return not self.threads or super()._on_loop(function)

    def _shapes(self) -> list[Shape]:
        with suppress(Exception):  # An unfinished Pydantic model raises. Its commands report that.
            return self.effect._shapes
        return []

    def _decode(self, attempt: Attempt) -> Any:
        return self.effect._typed(super()._decode(attempt), attempt.operation_id, attempt.metadata)

    def _encode(self, context: EffectContext, result: Any) -> bytes:
        if result is None:
            return b"null"
        with suppress(Exception):  # The conversion may execute the application's code. Encoding reports its failure.
            result = plain(result)
        return super()._encode(context, result)


def python_effect(effect: Effect[Any, Any], *, threads: bool) -> PythonEffect:
    """Adapt an effect for a resource. Without ``threads``, a plain function runs on the event loop."""
    if effect._function is None:
        raise AssertionError(f"effect {effect.name!r} has no function")
    timeout_ns = duration_ns(HANDLER_TIMEOUT_S if effect.timeout_s is None else effect.timeout_s)
    return _TypedEffect(effect._function, timeout_ns, effect._query or "", effect=effect, threads=threads)


def runnable(function: Callable[..., Any], *, threads: bool) -> Callable[..., Any]:
    """Adapt a claim hook for a resource. Without ``threads``, a synchronous function runs on the event loop."""
    if threads:
        return function

    async def on_the_loop(*arguments: Any) -> Any:
        result = function(*arguments)
        return await result if inspect.isawaitable(result) else result

    return on_the_loop
