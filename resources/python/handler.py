"""What is known about a user's function before it is called: where it runs, and how its values are converted."""

import importlib
import inspect
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from ...base import values
from ...base.field_kinds import FieldKinds, unknown_kinds
from ...base.shapes import Shape
from ...outbox.handlers import ClaimContext, EffectContext, Permanent
from ...outbox.resource import Attempt, QueryStatus
from ...outbox.state.codec import OMITTED_RESULT
from ..common.handlers import TIMEOUT_NS
from ..common.ledger.query import Lookup
from ..common.outcomes import RESULT_BYTES_MAX

Handler = Callable[[EffectContext, Any], Any]
"""``handler(context, payload)``, plain or async. The payload is decoded JSON, or else bytes. The result must be
JSON-serialisable.

A query takes the same arguments and is read-only. It returns None if unknown, False if not applied, or the result.
"""

ClaimHook = Callable[[ClaimContext], Any]
"""``claim(context)``, plain or async. It durably raises the target's fence to the token, or raises ``StaleLeader``,
``DuplicateGeneration`` or ``WrongCluster``. Its result is ignored."""


@dataclass(frozen=True, slots=True)
class HandlerRecord:
    """A handler, query or claim hook, as a call needs it."""

    function: Callable[..., Any]
    on_loop: bool
    """Whether it runs on the event loop, and not on a thread."""
    timeout_s: float
    decode: Callable[[Any], Any] | None = None
    """Makes the second argument from the attempt. None if the function takes only a context."""
    encode: Callable[[Any, Any], Any] = lambda context, result: result
    inherits_context: bool | None = None
    """Whether a call starts with a copy of its host's context variables. If None, only a call on the loop does."""


@dataclass(frozen=True, slots=True)
class PythonEffect:
    """``handler`` and ``query`` are ``"module:function"`` or the function itself; ``timeout_ns`` bounds one call."""

    handler: str | Handler
    timeout_ns: int = TIMEOUT_NS
    query: str | Handler = ""

    def _record(self, function: Handler, *, is_query: bool = False) -> HandlerRecord:
        encode = self._lookup if is_query else self._encode
        on_loop, timeout_s = self._on_loop(function), self.timeout_ns / 1e9
        return HandlerRecord(function, on_loop, timeout_s, self._decode, encode, self._inherits_context())

    def _inherits_context(self) -> bool | None:
        return None

    def _required_fields(self) -> list[str]:
        return []

    def _field_kinds(self) -> FieldKinds:
        return unknown_kinds()

    def _shapes(self) -> list[Shape]:
        return []

    def _is_typed(self) -> bool:
        return False

    def _on_loop(self, function: Handler) -> bool:
        return is_async(function)

    def _decode(self, attempt: Attempt) -> Any:
        try:
            return values.parse(attempt.payload)
        except values.NotJson:
            return attempt.payload
        except values.InvalidValue as error:
            raise Permanent(f"payload: {error}") from None

    def _encode(self, context: EffectContext, result: Any) -> bytes:
        """The result as JSON, or null if it cannot be stored: the effect has succeeded anyway."""
        try:
            encoded = values.encode(result)
        except Exception as error:  # Encoding may execute the result's own code.
            context.log.warning("result_not_json", error=error)
            return OMITTED_RESULT
        if len(encoded) > RESULT_BYTES_MAX:
            context.log.warning("result_too_large", bytes=len(encoded), limit=RESULT_BYTES_MAX)
            return OMITTED_RESULT
        return encoded

    def _lookup(self, context: EffectContext, answer: Any) -> Lookup:
        if answer is None or answer is False:
            return Lookup(QueryStatus.UNKNOWN if answer is None else QueryStatus.NOT_APPLIED)
        return Lookup(QueryStatus.APPLIED, self._encode(context, answer))


def is_async(function: Any) -> bool:
    """False for an async function behind a plain decorator, since the decorator may block, or run a loop of its own."""
    return inspect.iscoroutinefunction(function) or inspect.iscoroutinefunction(type(function).__call__)


def load_handler(handler: str) -> Handler:
    """Import ``"module:function"``. Raises ValueError that says what is wrong with it."""
    module_name, colon, function_name = handler.partition(":")
    if not (module_name and colon and function_name):
        raise ValueError("it must have the form module:function")
    try:
        found: Any = importlib.import_module(module_name)
    except (Exception, SystemExit) as error:  # Importing runs the user's code, which may raise anything.
        raise ValueError(f"{type(error).__name__}: {error}") from error
    for part in function_name.split("."):
        found = getattr(found, part, None)
    if not callable(found):
        raise ValueError(f"{module_name} has no function {function_name}")
    handler_found: Handler = found
    return handler_found
