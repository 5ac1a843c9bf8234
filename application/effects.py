"""A typed effect: its name, payload and result types, and handler."""

from collections.abc import Awaitable, Callable, Mapping
from datetime import datetime, timedelta
from functools import cached_property
from typing import Any, Never, Protocol, overload
from uuid import UUID

import msgspec

from ..base.errors import CommandInvalid, ConfigurationError
from ..base.foreign import check_models_kept, is_lazy_text
from ..base.metadata import NO_METADATA
from ..base.shapes import ANY, Shape, lacks_fields, unknown_fields
from ..base.type_tree import check_type
from ..base.values import InvalidValue, check_finite, dumps, encode, plain, typed, typed_decoder
from ..machines.applying.enqueuing import add_command
from ..machines.protocols import ApplyContext
from ..outbox.dispatch.policy import RetryPolicy
from ..outbox.handlers import EffectContext, Permanent, Retryable
from ..outbox.state.delivery_ids import delivered
from ..outbox.state.on_end import MACHINE, AnyOnEnd, OnEnd, OnEndInLane, is_follow_up_id
from ..resources.common.on_end import parse_states
from ..resources.python.endings import LacksField
from ..sources.drivers import run, run_async
from ..sources.enqueue import enqueue, enqueue_async
from .to_machine import ToMachine, from_payload
from .type_kinds import read_cells
from .type_shapes import shapes_of
lazy from .outbox import Outbox

type Function[P, R] = Callable[[EffectContext, P], R] | Callable[[EffectContext, P, Any], R]
"""A handler. The third argument is the transaction, if its resource provides one."""


class Effect[P, R]:
    """An effect to enqueue, or to pass to ``Outbox.submit``. Created by ``Outbox.effect`` or ``Outbox.declare``."""

    def __init__(
        self,
        name: str,
        resource: str,
        payload: Any,
        result: Any,
        *,
        function: Callable[..., Any] | None = None,
        retry: RetryPolicy | None = None,
        timeout_s: float | None = None,
        query: Callable[[EffectContext, P], Any] | None = None,
        on_end: Effect[Any, Any] | OnEnd | ToMachine | None = None,
        on_end_in_lane: bool = False,
        ignore_extra_fields: bool = False,
    ) -> None:
        """Raises :class:`ConfigurationError` for non-JSON types. ``function`` is None if ``Outbox.declare`` is used."""
        self.name = name
        self.resource = resource
        self.payload = payload
        self.result = result
        self.retry = retry
        self.timeout_s = timeout_s
        self._ignores_extra_fields = ignore_extra_fields
        self.on_end: AnyOnEnd | None = None
        self._to_machine: Callable[[bytes], object] | None = None
        if callable(on_end) and not isinstance(on_end, Effect):
            self._to_machine, on_end = from_payload(name, on_end, payload, result), OnEnd(MACHINE, f"{resource}.{name}")
        if on_end is not None:
            target = _checked_on_end(name, on_end)
            self.on_end = OnEndInLane(*target) if on_end_in_lane else target
        elif on_end_in_lane:
            raise ConfigurationError(f"effect {name!r}: on_end_in_lane needs on_end")
        self._function = function
        self._query = query
        self._outbox: Outbox | None = None
        self._payloads = _decoder(payload, f"effect {name!r}: its payload")
        self._results = _decoder(result, f"effect {name!r}: its result")
        self.__doc__ = function.__doc__ if function is not None else None

    def __repr__(self) -> str:
        return f"<Effect {self.resource}.{self.name}>"

    def __call__(self, context: EffectContext, payload: P, *transaction: Any) -> Any:
        """Call the handler directly, for example in a test."""
        if self._function is None:
            raise TypeError(f"effect {self.name!r} is executed by its resource")
        return self._function(context, payload, *transaction)

    def enqueue(
        self,
        connection: object,
        payload: P,
        *,
        id: str | UUID | None = None,
        lane: str | None = None,
        not_before: datetime | timedelta | None = None,
        deadline: datetime | timedelta | None = None,
        metadata: Mapping[str, str] | None = None,
    ) -> str:
        """:func:`enqueue` a command of this effect. A payload that does not fit its type makes the command invalid."""
        if isinstance(connection, ApplyContext):
            options = id, lane, not_before, deadline, metadata
            return add_command(connection, self.resource, self.name, self._encode, payload, *options)
        command = connection, self.resource, self.name, self._encode(payload)
        operation_id = enqueue(*command, id=id, lane=lane, not_before=not_before, deadline=deadline, metadata=metadata)
        if check := self._outbox and self._outbox._first_enqueue_check():
            run(connection, check)
        return operation_id

    async def enqueue_async(
        self,
        connection: object,
        payload: P,
        *,
        id: str | UUID | None = None,
        lane: str | None = None,
        not_before: datetime | timedelta | None = None,
        deadline: datetime | timedelta | None = None,
        metadata: Mapping[str, str] | None = None,
    ) -> str:
        """:meth:`enqueue` for the connections that :func:`enqueue_async` takes."""
        command = connection, self.resource, self.name, self._encode(payload)
        operation_id = await enqueue_async(
            *command, id=id, lane=lane, not_before=not_before, deadline=deadline, metadata=metadata
        )
        if check := self._outbox and self._outbox._first_enqueue_check():
            await run_async(connection, check)
        return operation_id

    # -- serialisation ------------------------------------------------------------------------------

    def encode(self, payload: P) -> bytes:
        """Encode as canonical JSON. Raises :class:`CommandInvalid` if the payload does not match its type."""
        return self._encode(payload, post_init=False)  # Existing programs may rely on what __post_init__ changes.

    def _encode(self, payload: P, *, post_init: bool = True) -> bytes:
        try:
            if isinstance(self.payload, type) and self.payload is not Any and not _is_typed_dict(self.payload):
                _check_instance(self.payload, payload)
            data = encode(value := plain(payload))
            check_models_kept(payload, read := self._payloads.decode(data), post_init=post_init)
            check_finite(value, read)
        except (TypeError, ValueError, OverflowError, RecursionError) as error:
            raise CommandInvalid(
                f"payload of effect {self.name!r} does not fit {_name_of(self.payload)}: {error}",
                next_step="nothing was submitted; correct the payload",
            ) from error
        return data

    def decode_result(self, result: bytes) -> R:
        """Raises ValueError if the result does not match ``R``."""
        value: R = self._results.decode(result or b"null")
        return value

    # -- execution ----------------------------------------------------------------------------------

    @property
    def is_handler(self) -> bool:
        """Whether a Python function executes this effect."""
        return self._function is not None

    @cached_property
    def _shapes(self) -> list[Shape]:
        """The payload's shapes. They are made late, since a Pydantic model may name a class that is defined later."""
        return [] if self._ignores_extra_fields else shapes_of(self.payload)

    @property
    def _is_typed(self) -> bool:
        return self.payload not in (Any, object, dict, dict[str, Any])

    def _unknown_fields(self, raw: Any, operation_id: str, metadata: Mapping[str, str]) -> list[str]:
        """The fields that the type would drop. In a follow-up only the request counts, since we wrote the rest."""
        shapes, at, prefix = self._shapes, 0, ""
        while is_follow_up_id(operation_id) and isinstance(raw, dict) and at != ANY:
            origin = self._outbox and self._outbox._effects.get(raw.get("resource", ""), {}).get(raw.get("effect", ""))
            at = ANY if origin and origin._ignores_extra_fields else (shapes[at].fields or {}).get("request", ANY)
            raw, operation_id, prefix = raw.get("request"), raw.get("command_id", ""), f"{prefix}request."
        return [prefix + name for name in unknown_fields(shapes, raw, metadata, at)]

    def _typed(self, raw: Any, operation_id: str = "", metadata: Mapping[str, str] = NO_METADATA) -> P:
        if type(raw) is dict and "base64" in raw and "data" not in raw and self._is_typed and delivered(operation_id):
            raise Permanent("the record is not JSON; to get such records, deliver them as Record[bytes]")
        if self._shapes and (names := self._unknown_fields(raw, operation_id, metadata)):
            raise LacksField(lacks_fields(names))
        try:
            try:
                payload: P = typed(raw, self.payload)
            except msgspec.ValidationError:
                if isinstance(raw, bytes):
                    raise
                # msgspec cannot convert an ExactNumber, but reads it from JSON.
                payload = self._payloads.decode(dumps(read_cells(self.payload, raw)))
        except (msgspec.ValidationError, TypeError, ValueError) as error:
            # Another version of the application probably submitted this payload. Retry, because a node running that
            # version may become leader and execute the command.
            raise Retryable(f"its payload does not fit {_name_of(self.payload)} on this node: {error}") from error
        try:
            check_finite(raw, payload)
        except InvalidValue as error:
            raise Permanent(f"payload: {error}") from None
        return payload

    def described(self) -> dict[str, Any]:
        """The effect's definition as JSON values, which nodes compare to detect mismatched configurations."""
        described: dict[str, Any] = {"payload": _name_of(self.payload), "result": _name_of(self.result)}
        if self.on_end is not None:
            described["on_end"] = self.on_end
        return described if self._query is None else {**described, "query": True}


class Definer[P](Protocol):
    """The decorator returned by ``Outbox.effect`` if it is given the payload's type."""

    @overload
    def __call__[R](self, function: Function[P, Awaitable[R]], /) -> Effect[P, R]: ...

    @overload
    def __call__[R](self, function: Function[P, R], /) -> Effect[P, R]: ...


class InferringDefiner[Request, Result](Protocol):
    """The decorator returned by ``Outbox.effect`` otherwise. Its parameters are those of the follow-up's ``Ending``.

    Only ``Any`` matches ``Never``, so the first two overloads apply if no follow-up constrains the function.
    """

    @overload
    def __call__[P, R](
        self: InferringDefiner[Never, Never], function: Function[P, Awaitable[R]], /
    ) -> Effect[P, R]: ...

    @overload
    def __call__[P, R](self: InferringDefiner[Never, Never], function: Function[P, R], /) -> Effect[P, R]: ...

    @overload
    def __call__(self, function: Function[Request, Awaitable[Result] | Result], /) -> Effect[Request, Result]: ...


def _decoder(type_: Any, what: str) -> msgspec.json.Decoder[Any]:
    try:
        check_type(type_, in_models=True)
        return typed_decoder(type_)
    except (TypeError, ValueError, NameError, RecursionError) as error:
        raise ConfigurationError(f"{what} cannot be represented in JSON: {error}") from error


def _checked_on_end(name: str, on_end: object) -> OnEnd:
    if isinstance(on_end, Effect):
        return OnEnd(on_end.resource, on_end.name)
    if not isinstance(on_end, OnEnd) or not all(isinstance(each, str) for each in on_end[:2]):
        raise ConfigurationError(f"effect {name!r}: on_end must be an effect, or an OnEnd with the names of one")
    try:
        return on_end._replace(states=parse_states(on_end.states))
    except ValueError as error:
        raise ConfigurationError(f"effect {name!r}: the states of on_end: {error}") from error


def _check_instance(wanted: type, payload: object) -> None:
    stands_in = (wanted is float and isinstance(payload, int)) or (wanted is str and is_lazy_text(payload))
    if not isinstance(payload, wanted) and not stands_in:
        raise TypeError(f"it is a {type(payload).__name__}")


def _is_typed_dict(wanted: type) -> bool:
    return issubclass(wanted, dict) and hasattr(wanted, "__total__")


def _name_of(type_: Any) -> str:
    return getattr(type_, "__qualname__", None) or str(type_)
