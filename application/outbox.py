"""The embedded outbox: define typed effects and submit commands for them."""

import copy
import sys
from collections.abc import Callable, Mapping
from datetime import datetime, timedelta
from functools import partial
from typing import Any, Literal, get_args, get_origin, overload
from uuid import UUID

from ..api.commands import CommandDecision
from ..api.findings import findings_of
from ..base.errors import ConfigurationError, FencepostError
from ..base.metadata import check_metadata
from ..base.operation_ids import new_operation_id
from ..base.owner_loop import OwnerLoop, on_owner_loop
from ..base.settings import parse_name
from ..base.times import Duration, moment_ns, optional_seconds
from ..base.tracing import current_trace
from ..base.values import json_or_text
from ..client.command import id_text
from ..client.log.reading import Record
from ..outbox.handlers import EffectContext
from ..outbox.state.codec import Command, check_command, with_metadata, with_trace
from ..outbox.state.on_end import MACHINE, TIMER_PREFIX, OnEnd
from ..outbox.state.record import CommandRecord
from ..outbox.status import Finding, Health, HealthState, Paused, Severity
from ..resources.python.generators import check_callable
from ..server.calls.submitting import Submissions
from ..server.config.deliveries import DeliverySettings
from ..sources.drivers import Work
from ..sources.sqlite_unread import check_file
from .annotations import payload_type_of, result_type_of
from .database.resource import check_handler
from .definitions import Retry
from .effects import Definer, Effect, InferringDefiner
from .ending import Ending
from .handle import Handle
from .resources import OutboxResources
from .to_machine import ToMachine

_INFERRED: Any = ...


class Outbox(OutboxResources):
    """Defines external effects and submits commands for them. Belongs to one :class:`Node`, or to a :class:`Worker`.

    ``handlers_on`` selects the event loop for async handlers: ``"own"`` is a dedicated thread, where a blocking handler
    cannot stall the node; ``"node"`` is the node's loop, for handlers that never block. You can also pass a loop that
    runs on another thread. Synchronous handlers always run in their resource's thread pool. The default is ``"own"``,
    except that ``async with Node.single(...)`` uses the application's loop.

    With ``inherit_context=True``, handlers and queries start with a copy of the context variables of the code that
    started the node, and with ``False`` they start with none. By default, only async functions get that copy.
    """

    _owner_loop: OwnerLoop | None = None
    _has_enqueued = False

    # -- effects ------------------------------------------------------------------------------------

    @overload
    def effect[P](
        self,
        name: str | None = ...,
        *,
        resource: str,
        payload: type[P],
        retry: Retry | None = ...,
        query: Callable[[EffectContext, P], Any] | None = ...,
        on_end: Effect[Any, Any] | OnEnd | ToMachine | None = ...,
        on_end_in_lane: bool = ...,
        timeout_s: Duration | None = ...,
        ignore_extra_fields: bool = ...,
    ) -> Definer[P]: ...

    @overload
    def effect[P, R](
        self,
        name: str | None = ...,
        *,
        resource: str,
        retry: Retry | None = ...,
        query: Callable[[EffectContext, Any], Any] | None = ...,
        on_end: Effect[Ending[P, R], Any] | Effect[dict[str, Any], Any] | OnEnd | ToMachine | None = ...,
        on_end_in_lane: bool = ...,
        timeout_s: Duration | None = ...,
        ignore_extra_fields: bool = ...,
    ) -> InferringDefiner[P, R]: ...

    def effect(
        self,
        name: str | None = None,
        *,
        resource: str,
        payload: Any = _INFERRED,
        retry: Retry | None = None,
        query: Callable[[EffectContext, Any], Any] | None = None,
        on_end: Effect[Any, Any] | OnEnd | ToMachine | None = None,
        on_end_in_lane: bool = False,
        timeout_s: Duration | None = None,
        ignore_extra_fields: bool = False,
    ) -> Any:
        """Register the decorated ``handler(context: EffectContext, payload: P) -> R``, which may be async.

        ``name`` defaults to the function's name, and ``payload`` to ``P``. Commands refer to the effect by name, so
        pass the old name if you rename the function. ``P`` and ``R`` must be JSON-serialisable types, such as
        dataclasses, Pydantic models, msgspec structs or typed dicts.

        A command with a field that ``P`` lacks waits for a newer handler. With ``ignore_extra_fields``, it runs without
        that field.

        ``retry`` replaces the resource's policy for this effect. ``timeout_s`` limits one call (default 30 seconds).

        ``query`` settles a command that would otherwise be in doubt. It takes the handler's arguments and returns the
        result if the effect was applied, False if it was not, and None if it cannot tell.

        ``on_end`` is the effect that receives an :class:`Ending` whenever a command of this effect ends. With
        ``on_end_in_lane``, the follow-ups of one lane run one at a time, in the order in which their commands ended.
        To give the endings to the state machine, pass a class or function that makes its proposal from an ``Ending``.

        Raises :class:`ConfigurationError`.
        """
        attached = self._attached.get(resource)
        if attached is None or attached.guarantee is None:
            raise ConfigurationError(
                f"the outbox has no handler resource {resource!r}",
                next_step=f"first call outbox.handlers({resource!r}, guarantee=...)",
            )

        def define(function: Callable[..., Any]) -> Effect[Any, Any]:
            scope = sys._getframe(1).f_locals
            if isinstance(function, Effect) and payload is _INFERRED:  # Two decorators give one function two names.
                function = function._function or function
            check_callable(function)
            own_name = getattr(function, "__name__", "") if name is None else name
            if name is None and not own_name.isidentifier():
                raise ConfigurationError(f"{function!r} has no name to give its effect", next_step="pass name=")
            effect: Effect[Any, Any] = Effect(
                own_name,
                resource,
                payload_type_of(function, own_name, scope) if payload is _INFERRED else payload,
                result_type_of(function, own_name, scope),
                function=function,
                retry=None if retry is None else retry.policy(),
                timeout_s=optional_seconds(timeout_s),
                query=query,
                on_end=on_end,
                on_end_in_lane=on_end_in_lane,
                ignore_extra_fields=ignore_extra_fields,
            )
            self._add(effect)
            return effect

        return define

    @overload
    def declare[P](
        self,
        name: str,
        *,
        resource: str,
        payload: type[P],
        retry: Retry | None = ...,
        on_end: Effect[Any, Any] | OnEnd | ToMachine | None = ...,
        on_end_in_lane: bool = ...,
    ) -> Effect[P, Any]: ...

    @overload
    def declare[P, R](
        self,
        name: str,
        *,
        resource: str,
        payload: type[P],
        result: type[R],
        retry: Retry | None = ...,
        on_end: Effect[Any, Any] | OnEnd | ToMachine | None = ...,
        on_end_in_lane: bool = ...,
    ) -> Effect[P, R]: ...

    def declare[P](
        self,
        name: str,
        *,
        resource: str,
        payload: type[P],
        result: Any = Any,
        retry: Retry | None = None,
        on_end: Effect[Any, Any] | OnEnd | ToMachine | None = None,
        on_end_in_lane: bool = False,
    ) -> Effect[P, Any]:
        """Declare the types of an effect that its resource implements, such as SQL in the configuration file.

        ``retry`` overrides the resource's retry policy for this effect. ``on_end`` overrides the effect's follow-up.
        """
        own = None if retry is None else retry.policy()
        effect: Effect[P, Any] = Effect(
            name, resource, payload, result, retry=own, on_end=on_end, on_end_in_lane=on_end_in_lane
        )
        self._add(effect)
        return effect

    def timer[P](self, command: type[P], *, name: str | None = None) -> Effect[P, None]:
        """An effect without a handler, whose payload is a proposal for the state machine, of the type ``command``.

        Enqueue it with ``not_before``, and the machine applies the payload exactly once, from that time on. A timer
        that is due can arrive although it was cancelled. Waiting timers refer to ``name``, which defaults to the
        class's name.

        Give a timer no ``id`` or ``lane``: one with an id that was used before does not fire, and one in a lane waits
        for those enqueued before it, even if they are due later.
        """
        # Only a class gives a default name. A union's would depend on the version of Python.
        if not (name := name or (command.__name__ if issubclass(type(command), type) else "")):
            raise ConfigurationError(f"{command!r} has no name to give its timer", next_step="pass name=")
        effect: Effect[P, None] = Effect(TIMER_PREFIX + name, MACHINE, command, None)
        self._add(effect)
        return effect

    def deliver[E: Effect[Any, Any]](
        self, effect: E, *, name: str | None = None, prefix: str = "", start: Literal["first", "next"] = "first"
    ) -> E:
        """Give each record of the node's :class:`Log` to this effect, in the order of its stream (docs/deliveries.md).

        The effect's payload is a :class:`Record`. With ``prefix``, only the streams whose names begin with it count. A
        new delivery starts at the ``first`` record that is left, or at the ``next`` to be appended. The cluster knows
        its position by ``name``, which defaults to the effect's, so pass the old one if you rename the function.

        It returns the effect, so it also works as a decorator. Raises :class:`ConfigurationError`.
        """
        if getattr(effect, "_outbox", None) is not self:
            raise ConfigurationError(f"{effect!r} is no effect of this outbox", next_step="first apply @outbox.effect")
        if not {effect.payload, get_origin(effect.payload)} & {Record, Any, object, dict}:
            raise ConfigurationError(
                f"effect {effect.name!r} would get whole records", next_step="annotate its payload as Record[YourType]"
            )
        if str(start) not in ("first", "next") or not issubclass(type(prefix), str):
            raise ConfigurationError('the start of a delivery is "first" or "next", and its prefix is a string')
        try:
            name = parse_name(effect.name if name is None else name)
        except ValueError as error:
            raise ConfigurationError(f"the name of a delivery: {error}", next_step="pass name=") from None
        form = "base64" if get_args(effect.payload) == (bytes,) else "json"
        with self._changing():
            if name in self._deliveries:
                raise ConfigurationError(f"delivery {name!r} is defined twice", next_step="pass name=")
            self._deliveries[name] = DeliverySettings(
                resource=effect.resource, effect=effect.name, prefix=prefix, start=start, format=form
            )
        return effect

    def _add(self, effect: Effect[Any, Any]) -> None:
        with self._changing(effect.resource):
            check_command(Command("-", effect.resource, effect.name, "", b""))
            effects = self._effects.setdefault(effect.resource, {})
            if effect.name in effects:
                raise ConfigurationError(f"effect {effect.name!r} of resource {effect.resource!r} is defined twice")
            if effect.resource in self._connects:
                others = [each._function for each in effects.values()]
                check_handler(effect.resource, effect._function, others, has_query=effect._query is not None)
            effects[effect.name], effect._outbox = effect, self

    # -- submitting ---------------------------------------------------------------------------------

    @on_owner_loop
    async def submit[P, R](
        self,
        effect: Effect[P, R],
        payload: P,
        *,
        id: str | UUID | None = None,
        lane: str | None = None,
        not_before: datetime | timedelta | None = None,
        deadline: datetime | timedelta | None = None,
        metadata: Mapping[str, str] | None = None,
    ) -> Handle[R]:
        """Submit a command in the background, from any node or event loop, including from a handler.

        The command is durable only once ``handle.committed()`` returns. Pass ``id`` to make retries safe: the default
        is a new UUIDv7 for each call. Commands in the same ``lane`` execute in order.

        No attempt starts before ``not_before``, or from ``deadline`` on. Each is a ``datetime`` with a time zone, or a
        ``timedelta`` from now. ``metadata`` is a small map of strings for the handler. For a repeated id, the times and
        metadata of the first submission apply.

        Raises :class:`CommandInvalid` for an invalid payload, before sending anything, or the error that stopped the
        node.
        """
        if self._effects.get(effect.resource, {}).get(effect.name) is not effect:
            raise ConfigurationError(f"{effect!r} was defined on another outbox")
        if self._take_in is not None:
            await self._take_in()
        now_ns = self._running.clock.time_ns()
        operation_id = new_operation_id(now_ns, self._running.entropy) if id is None else id_text(id)
        command = Command(
            operation_id,
            effect.resource,
            effect.name,
            lane or "",
            effect.encode(payload),
            moment_ns(not_before, now_ns),
            moment_ns(deadline, now_ns),
        )
        if metadata is not None:
            check_metadata(metadata)
            command = with_metadata(command, dict(metadata))  # Copy the metadata, since it is sent later.
        check_command(command)
        return Handle(self._running, with_trace(command, current_trace()), effect, payload)

    def _first_enqueue_check(self) -> Work[None] | None:
        """A check for the first connection that enqueues while this process runs the node; None for all others."""
        if self._has_enqueued or self._submitter is None or not self._sources:
            return None
        self._has_enqueued = True
        return partial(check_file, self._source_settings().values())

    # -- controls -----------------------------------------------------------------------------------

    @on_owner_loop
    async def pause(self, resource: str, *, note: str = "", timeout_s: Duration | None = None) -> Paused:
        """As :meth:`Client.pause`, from any node."""
        return await self._running.client.pause(resource, note=note, timeout_s=timeout_s)

    @on_owner_loop
    async def resume(self, resource: str, *, note: str = "", timeout_s: Duration | None = None) -> Paused:
        """As :meth:`Client.resume`, from any node."""
        return await self._running.client.resume(resource, note=note, timeout_s=timeout_s)

    @on_owner_loop
    async def retry(self, id: str | UUID, *, note: str = "", timeout_s: Duration | None = None) -> CommandDecision:
        """As :meth:`Client.retry`, from any node."""
        return await self._running.client.retry(id, note=note, timeout_s=timeout_s)

    @on_owner_loop
    async def health(self, *, timeout_s: Duration | None = None) -> dict[str, Health]:
        """The health of each resource, as the leader sees it. Raises :class:`NoLeader`.

        Whatever else is not ``ok`` is included: an undefined resource by its name, a source as ``"source NAME"``, and
        the cluster as ``"cluster ID"``.
        """
        status, now_ns = await self._running.client.status(timeout_s=timeout_s), self._running.clock.time_ns()
        health = {name: each.health for name, each in status.resources.items() if each.health}
        for each in findings_of(status):
            key = each.name if each.subject == "resource" else f"{each.subject} {each.name}"
            if each.state is not HealthState.OK and key not in health:
                source = status.sources.get(each.name) if each.subject == "source" else None
                health[key] = (source.health if source else None) or Health(
                    state=each.state, since_ns=now_ns, checked_ns=now_ns, last_error=each.message, remedy=each.remedy
                )
        return health

    @on_owner_loop
    async def findings(self, *, timeout_s: Duration | None = None) -> list[Finding]:
        """The findings for which ``fencepost check health --strict`` fails. Raises :class:`NoLeader`."""
        status = await self._running.client.status(timeout_s=timeout_s)
        return [each for each in findings_of(status) if each.severity is not Severity.NOTICE]

    @property
    def _running(self) -> Submissions:
        if self._submitter is None:
            raise FencepostError(
                "the outbox has no running node",
                next_step="async with Node(..., outbox=outbox); in a worker, use a Client",
            )
        return self._submitter

    # -- for the node -------------------------------------------------------------------------------

    def _copy(self) -> Outbox:
        """An outbox with the same definitions, for another node of this process."""
        twin = copy.copy(self)
        twin._submitter = twin._owner_loop = twin._take_in = None
        return twin

    def _bind(self, submitter: Submissions) -> None:
        """Raises :class:`ConfigurationError` if the outbox is bound to another node."""
        if self._submitter is not None:
            raise ConfigurationError("the outbox belongs to another node", next_step="create one for each node")
        self._submitter = submitter
        self._owner_loop = OwnerLoop()

    def _decode_result(self, command: CommandRecord) -> Any:
        effect = self._effects.get(command.resource, {}).get(command.effect)
        return json_or_text(command.result) if effect is None else effect.decode_result(command.result)

    def _release(self, submitter: Submissions) -> None:
        """Allow another node to bind this outbox."""
        if self._submitter is submitter:
            self._submitter = self._owner_loop = self._take_in = None
