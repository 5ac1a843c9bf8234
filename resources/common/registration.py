"""The base class that registers a kind of resource, with the settings that all kinds share."""

import re
from abc import ABC, abstractmethod
from collections.abc import Iterator, Mapping
from contextlib import suppress
from dataclasses import asdict, dataclass, field
from importlib.util import find_spec
from math import ceil
from pathlib import Path
from typing import Any, ClassVar, NamedTuple

from ...base.errors import CheckFailed, ConfigurationError
from ...base.settings import (
    BOOL,
    DURATION,
    PAUSE,
    Kind,
    choice,
    count,
    parse_duration,
    setting,
    settings_of,
    show,
    size,
)
from ...base.times import FOREVER_NS
from ...base.units import SECOND
from ...outbox.resource import Guarantee, Resource
from ...outbox.state.backlog_limits import Limits
from ...outbox.state.on_end import AnyOnEnd
from .activation_command import ACTIVATION_COMMAND, ActivationCommand
from .ledger.records import Ledger
from .secret_files import SecretFile, read_secret


class Finding(NamedTuple):
    """A result of ``check-config``. ``key`` is relative to the resource's table, and may be empty."""

    key: str
    text: str
    warning: bool = False
    """True if the problem may not exist where the node runs, for example a missing environment variable."""
    unusable: bool = False
    """True if, although this is only a warning, the resource cannot work in the process that made the check."""


def parse_rate(value: Any) -> int:
    """Parse a rate limit, and return the time between two attempts in nanoseconds."""
    found = re.fullmatch(r"([0-9]+(?:\.[0-9]+)?)\s*/\s*([0-9.]*)\s*([a-z]+)", str(value).strip().lower())
    if found and float(found[1]):
        with suppress(ValueError):
            period_ns = parse_duration((found[2] or "1") + _RATE_UNITS.get(found[3], found[3]))
            if 0 < (interval_ns := ceil(period_ns / float(found[1]))) <= FOREVER_NS:
                return interval_ns
    raise ValueError(f'{show(value)} is not a rate above zero such as "20/s", "600/m" or "500/10m"')


_RATE_UNITS = {"sec": "s", "second": "s", "min": "m", "minute": "m", "hour": "h", "day": "d"}
RATE = Kind("rate", lambda value, _folder: parse_rate(value))
BURST_NS = SECOND // 20
"""The default burst is as many attempts as the rate allows in this time, so that late timers do not lower the rate."""


def burst_of(interval_ns: int | None, burst: int | None) -> int:
    return burst or (ceil(BURST_NS / interval_ns) if interval_ns else 1)


class _Unset(str):
    """A default that was once another. The digest of the definitions keeps the first, which older nodes compute."""

    __slots__ = ()


_BLOCK_BY_DEFAULT = _Unset("block")


@dataclass(frozen=True, kw_only=True)
class RetrySettings:
    """The retry policy of a resource, or the ``retry`` table with which an effect replaces it."""

    max_attempts: int | None = setting(
        "max_attempts",
        count(1, 1_000_000),
        "failed attempts after which a command is dead; if unset, it is retried for 23 hours, or until its horizon",
        default=None,
    )
    backoff_ns: int = setting("backoff", DURATION, "pause before the second attempt, at most", default=SECOND // 10)
    backoff_max_ns: int = setting("backoff_max", DURATION, "the longest pause between attempts", default=30 * SECOND)


@dataclass(frozen=True, kw_only=True)
class ResourceSettings(RetrySettings, ABC):
    """A subclass registers a kind of resource; an instance is one ``[resources.NAME]`` table."""

    kind: ClassVar[str]
    effect_type: ClassVar[type[Any]]
    """The dataclass that each ``[resources.NAME.effects.EFFECT]`` table is read into."""
    effects_optional: ClassVar[bool] = False
    compared: ClassVar[tuple[str, ...]] = ()
    """Fields that change what a command means, and so must be equal on all nodes."""
    effect_not_compared: ClassVar[tuple[str, ...]] = ()
    library: ClassVar[str] = ""
    """The Python module that a built-in kind needs. The pip extra that is named after the kind installs it."""

    name: str
    effects: Mapping[str, Any] = field(default_factory=dict)
    on_end: Mapping[str, AnyOnEnd] = field(default_factory=dict)
    """The follow-up of each effect. Every kind has this setting, so it is not a field of ``effect_type``."""
    retry_by_effect: Mapping[str, RetrySettings] = field(default_factory=dict)
    required: bool = setting(
        "required", BOOL, "whether the node is ready only once this resource is active", default=True
    )
    activation_timeout_ns: int = setting(
        "activation_timeout",
        DURATION,
        "how long a required resource may be unavailable before the leader hands over",
        default=30 * SECOND,
    )
    before_activation: ActivationCommand | None = setting(
        "before_activation",
        ACTIVATION_COMMAND,
        "a program that must succeed, within activation_timeout, before a new leader uses this resource",
        default=None,
    )
    on_dead_name: str = setting(
        "on_dead",
        choice("continue", "block"),
        "whether a dead letter blocks its lane until it is redriven or discarded",
        default=_BLOCK_BY_DEFAULT,
    )
    dispatch_horizon_ns: int = setting(
        "dispatch_horizon",
        PAUSE,
        "how long a possibly applied command is retried before it goes in doubt; 0s for no limit",
        default=0,
    )
    slow_start: int = setting(
        "slow_start", count(1, 10_000), "commands in a batch after an activation; doubled as they succeed", default=16
    )
    calls_at_once: int = setting(
        "calls_at_once", count(0, 10_000), "maximum concurrent calls; 0 for the kind's own limit", default=0
    )
    interval_ns: int | None = setting(
        "rate", RATE, 'the most attempts per time, retries included, such as "20/s" or "500/10m"', default=None
    )
    burst: int | None = setting(
        "burst",
        count(1, 1_000_000),
        "attempts that `rate` lets start at once after a quiet time; if unset, those of 50 ms",
        default=None,
    )
    max_pending: int = setting(
        "max_pending",
        count(1, 100_000_000),
        "unfinished commands from which new ones are BUSY; those scheduled for later have as many again",
        default=Limits().commands,
    )
    max_pending_bytes: int = setting(
        "max_pending_size",
        size(1, 1 << 40),
        "the same limit for the total size of their payloads",
        default=Limits().payload_bytes,
    )

    @property
    @abstractmethod
    def guarantee(self) -> Guarantee:
        """The guarantee that is known without connecting to the target. A subclass may use a class attribute."""

    @abstractmethod
    def make(self, cluster_id: str, environment: Mapping[str, str]) -> Resource:
        """Build the adapter, without I/O. Raises :class:`ConfigurationError`."""

    def validate(self, table: Mapping[str, Any]) -> Iterator[tuple[str, str]]:
        """Yield a key and a message for each conflict between settings. ``table`` is what the file contains."""
        yield from ()

    def compile(self, name: str, effect: Any) -> object:
        """Parse one effect for :meth:`check`. Raises :class:`ConfigurationError` if it can never work."""
        return None

    def check(self, environment: Mapping[str, str]) -> Iterator[Finding]:
        """The offline check of ``check-config``. It connects to nothing and writes nothing."""
        keys = list(settings_of(self.effect_type))
        reported = set()
        for name, effect in self.effects.items():
            try:
                self.compile(name, effect)
            except ConfigurationError as error:
                reported.add(error.message)
                yield Finding(f"effects.{name}.{keys[0]}" if len(keys) == 1 else f"effects.{name}", error.message)
        if self.library and find_spec(self.library) is None:
            install = f"pip install '/path/to/fencepost[{self.kind}]'"
            yield Finding("", f"{self.library} is not installed:  {install}", warning=True, unusable=True)
        try:
            self.make("check", environment)
        except ConfigurationError as error:
            if error.message not in reported:
                yield Finding("", error.message, warning=True, unusable=True)

    def definition(self) -> dict[str, Any]:
        """The settings that must be equal on all nodes, as JSON values. Addresses, paths and tuning are left out.

        The result must not change between versions, or nodes would disagree during a rolling upgrade.
        """
        skipped = self.effect_not_compared
        effects = {
            name: {
                key: value for key, value in asdict(each).items() if key not in skipped and not isinstance(value, Path)
            }
            for name, each in self.effects.items()
        }
        return {
            "kind": self.kind,
            "guarantee": self.guarantee.value,
            "required": self.required,
            "max_attempts": self.max_attempts or 10,
            "backoff_ns": self.backoff_ns,
            "backoff_max_ns": self.backoff_max_ns,
            "on_dead": "continue" if isinstance(self.on_dead_name, _Unset) else self.on_dead_name,
            "dispatch_horizon_ns": self.dispatch_horizon_ns,
            "schema": "",
            "effects": effects,
            **({"on_end": dict(self.on_end)} if self.on_end else {}),
            **({"retry": dict(self.retry_by_effect)} if self.retry_by_effect else {}),
            **({"before_activation": True} if self.before_activation else {}),
            **{name: getattr(self, name) for name in self.compared},
        }

    async def read_ledger(self, environment: Mapping[str, str]) -> Ledger:
        """What the resource has recorded, for an audit. Raises :class:`CheckFailed`."""
        raise CheckFailed(f"resource {self.name!r} is of kind {self.kind}, which keeps no ledger")

    def paths(self) -> dict[str, Path]:
        """The settings that are local paths, by key."""
        values = {key: getattr(self, name) for key, (name, _) in settings_of(type(self)).items()}
        return {key: value for key, value in values.items() if isinstance(value, Path)}

    def secret(self, environment: Mapping[str, str], variable: str) -> str:
        """The secret that a ``VARIABLE`` setting names: the variable's value, or the text of the file that was given
        instead. Raises :class:`ConfigurationError` if it is missing or empty."""
        try:
            return read_secret(environment, variable)
        except ValueError as error:
            step = f"write the secret to {variable}" if isinstance(variable, SecretFile) else f"set {variable}"
            raise ConfigurationError(
                f"resource {self.name!r}: {error}", next_step=f"{step} where the node runs; it is never logged"
            ) from None
