"""The outbox as an embedder sees it: typed effects, and commands for them."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import replace
from pathlib import Path
from typing import Any, TypeVar, cast, overload
from uuid import UUID

from ...raft.core.errors import ConfigurationError, FencepostError
from ...raft.effects.policy import ActivationPolicy, RetryPolicy
from ...raft.outbox.codec import Command, check_command
from ...raft.ports import Guarantee, Resource
from ...resources.python.adapter import ClaimHook, PythonResource
from ...resources.sqlite.adapter import SqliteEffect, SqliteResource
from ...transport.client.api import id_text
from ..operation_ids import new_operation_id
from .definitions import Attached, ResourceFactory, Retry, python_effect
from .effects import Definer, Effect, result_type_of
from .handle import Handle
from .loops import Home, at_home
from .runtimes import HandlerLoop, runtime_on
from .submitting import Submissions

P = TypeVar("P")
R = TypeVar("R")
C = TypeVar("C", bound=ClaimHook)


class Outbox:
    """Defines external effects and submits commands for them. Belongs to one :class:`Node`.

    ``handlers_on`` says where async handlers run: ``"own"``, a loop on a thread of its own, which a handler that
    blocks holds up, but never the node's; ``"node"``, the loop that the node was started on, for handlers that
    never block; or a loop of the embedder's that runs on another thread. Plain functions run on threads of
    their resource in any case.
    """

    def __init__(self, *, handlers_on: HandlerLoop = "own") -> None:
        self.runtime = runtime_on(handlers_on)
        self._attached: dict[str, Attached] = {}
        self._effects: dict[str, dict[str, Effect[Any, Any]]] = {}
        self._claims: dict[str, ClaimHook] = {}
        self._submitter: Submissions | None = None
        self._home: Home | None = None

    # -- resources ----------------------------------------------------------------------------------

    def handlers(
        self,
        name: str,
        *,
        guarantee: str,
        allow_duplicates: bool = False,
        concurrency: int = 16,
        retry: Retry | None = None,
        required: bool = True,
        activation_timeout_s: float = 30.0,
    ) -> None:
        """A resource whose effects are functions of this program. ``guarantee`` is what the other side enforces:
        ``fenced``, ``keyed``, or ``naked`` with ``allow_duplicates``. Raises :class:`ConfigurationError`."""
        if guarantee not in list(Guarantee):
            raise ConfigurationError(f"guarantee {guarantee!r}", next_step="one of: " + ", ".join(Guarantee))
        if guarantee == Guarantee.NAKED and not allow_duplicates:
            raise ConfigurationError(
                f"resource {name!r} is naked: nothing recognises a repeated effect there",
                next_step="pass the operation id on as a key and declare it keyed, or set allow_duplicates=True",
            )

        def make(cluster_id: str) -> Resource:
            return PythonResource(
                name,
                {key: python_effect(effect) for key, effect in self._effects.get(name, {}).items()},
                guarantee=Guarantee(guarantee),
                cluster_id=cluster_id,
                allow_duplicates=allow_duplicates,
                concurrency=concurrency,
                claim=self._claims.get(name, ""),
            )

        self._attach(name, Attached(make, retry or Retry(), required, activation_timeout_s, Guarantee(guarantee)))

    def sqlite(
        self,
        name: str,
        path: Path | str,
        *,
        effects: Mapping[str, str],
        schema: str = "",
        foreign_keys: bool = False,
        retry: Retry | None = None,
        required: bool = True,
        activation_timeout_s: float = 30.0,
    ) -> None:
        """A SQLite file as a ``fenced`` resource: each effect is a statement, whose ``:names`` are fields of the
        payload. ``schema`` is run at every opening and must be harmless to repeat."""
        definitions = {effect: SqliteEffect(sql) for effect, sql in effects.items()}

        def make(cluster_id: str) -> Resource:
            return SqliteResource(
                name, path, definitions, cluster_id=cluster_id, schema=schema, foreign_keys=foreign_keys
            )

        self.attach(name, make, retry=retry, required=required, activation_timeout_s=activation_timeout_s)

    def attach(
        self,
        name: str,
        make: ResourceFactory,
        *,
        retry: Retry | None = None,
        required: bool = True,
        activation_timeout_s: float = 30.0,
    ) -> None:
        """Any resource (``raft.ports.Resource``): ``make(cluster_id)`` makes it, when the node is started."""
        self._attach(name, Attached(make, retry or Retry(), required, activation_timeout_s))

    def _attach(self, name: str, attached: Attached) -> None:
        self._check_open()
        if name in self._attached:
            raise ConfigurationError(f"resource {name!r} is defined twice")
        self._attached[name] = attached

    # -- effects ------------------------------------------------------------------------------------

    def effect(
        self,
        name: str,
        *,
        resource: str,
        payload: type[P],
        retry: Retry | None = None,
        timeout: float | None = None,
    ) -> Definer[P]:
        """Decorates ``async def handler(context: EffectContext, payload: P) -> R``, or a plain function.

        ``payload`` is a dataclass, a msgspec struct, a typed dict or any type that passes through JSON; so must R.
        ``retry`` is this effect's own, else the resource's. ``timeout`` bounds one call, in seconds (default 30).
        Raises :class:`ConfigurationError`.
        """
        attached = self._attached.get(resource)
        if attached is None or attached.guarantee is None:
            raise ConfigurationError(
                f"effect {name!r}: the outbox has no resource {resource!r} of handlers",
                next_step=f"first: outbox.handlers({resource!r}, guarantee=...)",
            )

        def define(function: Callable[..., Any]) -> Effect[P, Any]:
            effect: Effect[P, Any] = Effect(
                name,
                resource,
                payload,
                result_type_of(function, name),
                function=function,
                retry=None if retry is None else retry.policy(),
                timeout_s=timeout,
            )
            self._add(effect)
            return effect

        return cast(Definer[P], define)

    @overload
    def declare(self, name: str, *, resource: str, payload: type[P], retry: Retry | None = ...) -> Effect[P, Any]: ...

    @overload
    def declare(
        self, name: str, *, resource: str, payload: type[P], result: type[R], retry: Retry | None = ...
    ) -> Effect[P, R]: ...

    def declare(
        self, name: str, *, resource: str, payload: type[P], result: Any = Any, retry: Retry | None = None
    ) -> Effect[P, Any]:
        """Give types to an effect that the resource defines: a SQL statement, or one in the configuration file."""
        own = None if retry is None else retry.policy()
        effect: Effect[P, Any] = Effect(name, resource, payload, result, retry=own)
        self._add(effect)
        return effect

    def claim(self, *, resource: str) -> Callable[[C], C]:
        """Decorates ``async def claim(context: ClaimContext)``, or a plain function, of a ``fenced`` resource of
        handlers: it tells the other side of a new leader's token before anything is executed under it, and raises
        ``StaleLeader`` where that has accepted a higher one. Raises :class:`ConfigurationError`."""
        attached = self._attached.get(resource)
        if attached is None or attached.guarantee is not Guarantee.FENCED:
            raise ConfigurationError(
                f"the outbox has no fenced resource {resource!r} of handlers to claim",
                next_step=f"first: outbox.handlers({resource!r}, guarantee='fenced')",
            )

        def define(function: C) -> C:
            self._check_open()
            if resource in self._claims:
                raise ConfigurationError(f"the claim of resource {resource!r} is defined twice")
            self._claims[resource] = function
            return function

        return define

    def _add(self, effect: Effect[Any, Any]) -> None:
        self._check_open()
        check_command(Command("-", effect.resource, effect.name, "", b""))
        effects = self._effects.setdefault(effect.resource, {})
        if effect.name in effects:
            raise ConfigurationError(f"effect {effect.name!r} of resource {effect.resource!r} is defined twice")
        effects[effect.name] = effect

    def _check_open(self) -> None:
        if self._submitter is not None:
            raise ConfigurationError("the outbox is in use: define resources and effects before its node is started")

    # -- submitting ---------------------------------------------------------------------------------

    @at_home
    async def submit(
        self, effect: Effect[P, R], payload: P, *, id: str | UUID | None = None, lane: str | None = None
    ) -> Handle[R]:
        """Submit a command, on any node. It is on its way when this returns; ``handle.committed()`` says when it can
        be relied on. Without ``id`` a new one is made (UUIDv7): then a repeat is another command.
        It may be called on any event loop, so a handler can submit the next command.

        Raises :class:`CommandInvalid`, and nothing was sent, for a payload that does not fit, and the error of a
        node that has stopped.
        """
        if self._effects.get(effect.resource, {}).get(effect.name) is not effect:
            raise ConfigurationError(f"{effect!r} was defined on another outbox")
        if self._submitter is None:
            raise FencepostError("the outbox has no running node", next_step="async with Node(..., outbox=outbox)")
        operation_id = new_operation_id() if id is None else id_text(id)
        command = Command(operation_id, effect.resource, effect.name, lane or "", effect.encode(payload))
        check_command(command)
        return Handle(self._submitter, command, effect, payload)

    # -- for the node -------------------------------------------------------------------------------

    def bind(self, submitter: Submissions) -> None:
        """Raises :class:`ConfigurationError` if another node has it."""
        if self._submitter is not None:
            raise ConfigurationError("the outbox belongs to another node", next_step="make one for each node")
        self._submitter = submitter
        self._home = Home()

    def release(self, submitter: Submissions) -> None:
        """Allow another node to bind this outbox."""
        if self._submitter is submitter:
            self._submitter = self._home = None

    def resources(self, cluster_id: str) -> dict[str, Resource]:
        """New adapters, for one start of a node. Raises :class:`ConfigurationError`."""
        resources = {name: attached.make(cluster_id) for name, attached in self._attached.items()}
        for name, made in resources.items():
            unknown = sorted(set(self._effects.get(name, ())) - made.effects)
            if unknown or made.name != name:
                raise ConfigurationError(
                    f"resource {name!r} is attached as {made.name!r} and has no effects {unknown}",
                    next_step="declare only effects that it has, and attach it under its own name",
                )
        return resources

    def retry_policies(self, configured: Mapping[str, RetryPolicy] | None = None) -> dict[str, RetryPolicy]:
        """The policies of the attached and the ``configured`` resources, with each effect's override."""
        policies = {**(configured or {}), **{name: each.retry.policy() for name, each in self._attached.items()}}
        for name, policy in policies.items():
            overrides = {each.name: each.retry for each in self._effects.get(name, {}).values() if each.retry}
            policies[name] = replace(policy, by_effect=overrides)
        return policies

    def activation_policies(self) -> dict[str, ActivationPolicy]:
        return {name: attached.activation_policy() for name, attached in self._attached.items()}

    def described(self) -> dict[str, Any]:
        """What nodes of one cluster should agree on, JSON-like, by resource."""
        described = {name: each.described(self._effects.get(name, {})) for name, each in self._attached.items()}
        for name in self._claims:
            described[name]["claim"] = True
        return described
