"""Resources and retry policies defined in Python rather than in a configuration file."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Any

from ...raft.core.options import SECOND
from ...raft.effects.policy import ActivationPolicy, RetryPolicy
from ...raft.ports import Guarantee, Resource
from ...resources.python.adapter import PythonEffect
from .effects import Effect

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
    """Failed attempts before a command is dead. The default is 10, or more until the resource's horizon passes."""
    backoff_s: float = 0.1
    backoff_max_s: float = 30.0

    def policy(self) -> RetryPolicy:
        return RetryPolicy(
            max_attempts=None if isinstance(self.max_attempts, _Default) else self.max_attempts,
            backoff_ns=int(self.backoff_s * SECOND),
            backoff_max_ns=int(self.backoff_max_s * SECOND),
        )


@dataclass(frozen=True, slots=True)
class Attached:
    """A resource defined in Python. Only a resource of handlers declares its ``guarantee``."""

    make: ResourceFactory
    retry: Retry
    required: bool
    activation_timeout_s: float
    guarantee: Guarantee | None = None

    def activation_policy(self) -> ActivationPolicy:
        return ActivationPolicy(self.required, int(self.activation_timeout_s * SECOND))

    def described(self, effects: Mapping[str, Effect[Any, Any]]) -> dict[str, Any]:
        """The definition that nodes compare."""
        return {
            "kind": "attached" if self.guarantee is None else "handlers",
            "guarantee": "" if self.guarantee is None else self.guarantee.value,
            "required": self.required,
            "max_attempts": int(self.retry.max_attempts),
            "effects": {name: effect.described() for name, effect in sorted(effects.items())},
        }


def python_effect(effect: Effect[Any, Any]) -> PythonEffect:
    return PythonEffect(
        effect.handler(), int((HANDLER_TIMEOUT_S if effect.timeout_s is None else effect.timeout_s) * SECOND)
    )
