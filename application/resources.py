"""The resources and sources of an outbox: how a program adds them, and how a node or a worker obtains them."""

import inspect
import sys
import threading
from collections import Counter
from collections.abc import Awaitable, Callable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any, Literal

from ..base.errors import ConfigurationError
from ..base.forks import PerProcess
from ..base.private_parts import require_parts
from ..base.times import Duration, duration_ns
from ..machines.applying.endings import FOR_EVER, MachineResource
from ..outbox.dispatch.definition import Definition
from ..outbox.resource import Guarantee, Resource
from ..outbox.state.backlog_limits import Limits
from ..outbox.state.on_end import MACHINE, is_timer
from ..resources.python.adapter import HORIZON_NS, ClaimHook, PythonResource
from ..resources.python.around import AroundHook
from ..resources.python.runner import HandlerRunner
from ..resources.sqlite.effect import SqliteEffect
from ..resources.sqlite.settings import Settings as SqliteSettings
from ..server.calls.submitting import Submissions
from ..server.config.deliveries import DeliverySettings
from ..server.config.extensions import Declared, Extensions
from ..server.config.settings import NodeConfiguration
from ..sources.settings import SourceSettings
from .database.lender import Lender
from .database.resource import DatabaseResource
from .database.runner import DatabaseRunner
from .definitions import (
    Attached,
    ResourceFactory,
    Retry,
    dispatch_policy,
    python_effect,
    runnable,
    source_of,
    source_table,
)
from .effects import Effect
from .runtimes import DEFAULT_LOOP, HandlerLoop, runtime_on

_HANDLERS_FAIL = "the calls of database handlers would fail"
_LIMITS = Limits()


class _Host:
    """What the node offers to handlers. The copies of an outbox share it, because they share the resources."""

    threads = True


class OutboxResources:
    """The base of :class:`Outbox`, which adds the definition of effects and the calls to a running node."""

    def __init__(self, *, handlers_on: HandlerLoop = DEFAULT_LOOP, inherit_context: bool | None = None) -> None:
        self._inherit_context = inherit_context
        self._runtime = None if handlers_on is DEFAULT_LOOP else runtime_on(handlers_on)
        self._sources: dict[str, dict[str, Any]] = {}
        self._attached: dict[str, Attached] = {}
        self._effects: dict[str, dict[str, Effect[Any, Any]]] = {}
        self._deliveries: dict[str, DeliverySettings] = {}
        self._claims: dict[str, ClaimHook] = {}
        self._connects: dict[str, PerProcess[Lender]] = {}
        self._around: list[AroundHook] = []
        self._concurrency: dict[str, int] = {}
        self._host = _Host()
        self._submitter: Submissions | None = None
        self._take_in: Callable[[], Awaitable[None]] | None = None
        """Passes new definitions to a running node. Only ``Node.single`` sets it, since a cluster would disagree."""
        self._lock = PerProcess(threading.RLock)
        """Keeps the node's thread from reading a definition that another thread is still making."""
        self._revision = 0
        self._revisions: Counter[str] = Counter()
        """How often each resource has changed. ``_revision`` counts all changes."""

    # -- resources ----------------------------------------------------------------------------------

    def handlers(
        self,
        name: str,
        *,
        guarantee: str,
        allow_duplicates: bool = False,
        concurrency: int = 16,
        horizon: Duration | None = None,
        retry: Retry | None = None,
        on_dead: Literal["block", "continue"] = "block",
        required: bool = True,
        activation_timeout_s: Duration = 30.0,
        rate: str | None = None,
        burst: int | None = None,
        max_pending: int = _LIMITS.commands,
        max_pending_bytes: int = _LIMITS.payload_bytes,
    ) -> None:
        """Add a resource whose effects are Python functions, registered with :meth:`effect`.

        ``guarantee`` is what the external system enforces: ``fenced``, ``keyed``, or ``naked``, which requires
        ``allow_duplicates``. For ``keyed``, ``horizon`` is how long after its first attempt a command may be retried
        (default 23 hours, 0 for no limit); keep it below the time for which the other side remembers a key.

        A dead letter blocks its lane until it is redriven or discarded, unless ``on_dead`` is ``"continue"``.

        ``rate``, such as ``"20/s"``, limits the attempts, retries included. ``burst`` of them may start at once.
        Submissions wait while ``max_pending`` commands are unfinished, or their payloads have ``max_pending_bytes``.

        Raises :class:`ConfigurationError`.
        """
        if guarantee not in list(Guarantee):
            raise ConfigurationError(f"unknown guarantee {guarantee!r}", next_step="one of: " + ", ".join(Guarantee))
        if guarantee == Guarantee.NAKED and not allow_duplicates:
            raise ConfigurationError(
                f"resource {name!r} is naked: it cannot detect a repeated effect",
                next_step="use the operation id as a key and declare it keyed, or set allow_duplicates=True",
            )
        horizon_ns = HORIZON_NS if horizon is None else duration_ns(horizon)
        if horizon is not None and (guarantee != Guarantee.KEYED or horizon_ns < 0):
            raise ConfigurationError(f"resource {name!r}: a horizon is 0 or more, and only for a keyed resource")

        def make(cluster_id: str) -> Resource:
            if name in self._connects:
                return DatabaseResource(self._database(name), cluster_id)
            threads = self._host.threads
            return PythonResource(
                name,
                {key: python_effect(effect, threads=threads) for key, effect in self._effects.get(name, {}).items()},
                guarantee=Guarantee(guarantee),
                cluster_id=cluster_id,
                allow_duplicates=allow_duplicates,
                concurrency=concurrency,
                horizon_ns=horizon_ns,
                claim=runnable(self._claims[name], threads=threads) if name in self._claims else "",
                around=self._around,
            )

        dispatch = dispatch_policy(name, on_dead, rate, burst, Limits(max_pending, max_pending_bytes))
        declared = Guarantee(guarantee), horizon_ns, dispatch
        self._attach(name, Attached(make, retry or Retry(), required, activation_timeout_s, *declared))
        self._concurrency[name] = concurrency

    def database(
        self,
        name: str,
        *,
        connect: Callable[[], Any],
        concurrency: int = 8,
        retry: Retry | None = None,
        on_dead: Literal["block", "continue"] = "block",
        required: bool = True,
        activation_timeout_s: Duration = 30.0,
        rate: str | None = None,
        burst: int | None = None,
        max_pending: int = _LIMITS.commands,
        max_pending_bytes: int = _LIMITS.payload_bytes,
    ) -> None:
        """Add your SQLite or PostgreSQL database as a ``fenced`` resource whose effects are Python functions.

        A handler's third argument is a connection or session from ``connect()``, in a transaction that the handler must
        not end. ``connect`` may be a function, a ``sessionmaker``, ``engine.connect`` or a pool's ``acquire``. The
        other arguments are those of :meth:`handlers`. Raises :class:`ConfigurationError`.
        """
        if hasattr(connect, "cursor") or not callable(connect):
            raise ConfigurationError(f"resource {name!r}: connect must be a function that returns a connection")
        if "sqlalchemy.orm" in sys.modules:
            require_parts("sqlalchemy.orm.session", "_connections", "Session._is_clean", otherwise=_HANDLERS_FAIL)
        require_parts("sqlalchemy.engine.base", "Connection._has_events", otherwise="a handler could commit by itself")
        require_parts("psycopg.connection", "lock", otherwise=_HANDLERS_FAIL)
        require_parts("psycopg.errors", "error_from_result", otherwise=_HANDLERS_FAIL)
        with self._changing():
            self.handlers(
                name,
                guarantee=Guarantee.FENCED,
                concurrency=concurrency,
                retry=retry,
                on_dead=on_dead,
                required=required,
                activation_timeout_s=activation_timeout_s,
                rate=rate,
                burst=burst,
                max_pending=max_pending,
                max_pending_bytes=max_pending_bytes,
            )
            self._connects[name] = PerProcess(partial(Lender, name, connect, concurrency))

    def sqlite(
        self,
        name: str,
        path: Path | str,
        *,
        effects: Mapping[str, str],
        schema: str = "",
        foreign_keys: bool | None = None,
        allow_keyed: bool = False,
        retry: Retry | None = None,
        on_dead: Literal["block", "continue"] = "block",
        required: bool = True,
        activation_timeout_s: Duration = 30.0,
    ) -> None:
        """Add a SQLite database as a ``fenced`` resource.

        Each effect is a SQL statement whose ``:name`` parameters are payload fields. ``schema`` is executed whenever
        the database is opened, so it must be idempotent. ``foreign_keys`` and ``allow_keyed`` are as in TOML.
        """
        definitions = {effect: SqliteEffect(sql) for effect, sql in effects.items()}
        settings = SqliteSettings(
            name=name,
            path=Path(path),
            effects=definitions,
            schema=schema,
            foreign_keys=foreign_keys,
            allow_keyed=allow_keyed,
        )
        make = partial(settings.make, environment={})
        self.attach(
            name, make, retry=retry, on_dead=on_dead, required=required, activation_timeout_s=activation_timeout_s
        )

    def attach(
        self,
        name: str,
        make: ResourceFactory,
        *,
        retry: Retry | None = None,
        on_dead: Literal["block", "continue"] = "block",
        required: bool = True,
        activation_timeout_s: Duration = 30.0,
        rate: str | None = None,
        burst: int | None = None,
        max_pending: int = _LIMITS.commands,
        max_pending_bytes: int = _LIMITS.payload_bytes,
    ) -> None:
        """Add a custom :class:`Resource`. The node calls ``make(cluster_id)`` when it starts. The other arguments are
        those of :meth:`handlers`."""
        dispatch = dispatch_policy(name, on_dead, rate, burst, Limits(max_pending, max_pending_bytes))
        self._attach(name, Attached(make, retry or Retry(), required, activation_timeout_s, dispatch=dispatch))

    def _attach(self, name: str, attached: Attached) -> None:
        with self._changing(name):
            if name in self._attached:
                raise ConfigurationError(f"resource {name!r} is defined twice")
            self._attached[name] = attached

    def source(
        self,
        name: str,
        *,
        path: Path | str | None = None,
        url: str | None = None,
        url_env: str | None = None,
        url_file: Path | str | None = None,
        poll_s: Duration | None = None,
        wait_for_cancellations: bool = True,
        keep_rows: Duration | None = None,
        notify: bool | None = None,
        ca_file: Path | str | None = None,
        cert_file: Path | str | None = None,
    ) -> None:
        """Take commands from the table ``fencepost_outbox`` in your database (docs/sources.md).

        Give the ``path`` of a SQLite file, a ``url``, or the variable or file that holds the URL when the node starts.
        The URL is one of PostgreSQL or SQLite, as SQLAlchemy or Django take it. The other arguments are the settings of
        ``[sources.NAME]``, and None stands for the default. ``keep_rows`` is seven days, and 0 turns it off.
        Raises :class:`ConfigurationError`.
        """
        with self._changing():
            if name in self._sources:
                raise ConfigurationError(f"source {name!r} is defined twice")
            place = {"path": path, "url": url, "url_env": url_env, "url_file": url_file}
            durations = {"poll": poll_s, "keep_rows": keep_rows}
            more = {"notify": notify, "ca_file": ca_file, "cert_file": cert_file}
            self._sources[name] = source_table(
                name, place, durations, wait_for_cancellations=wait_for_cancellations, **more
            )

    # -- hooks --------------------------------------------------------------------------------------

    def claim[C: ClaimHook](self, *, resource: str) -> Callable[[C], C]:
        """Register the decorated ``claim(context: ClaimContext)``, which may be async, for a ``fenced`` resource.

        A new leader calls it before executing any effect. It must send the token to the external system, and raise
        ``StaleLeader`` if that has accepted a higher one. Raises :class:`ConfigurationError` unless the resource was
        added with :meth:`handlers`.
        """
        if resource in self._connects:
            raise ConfigurationError(f"resource {resource!r} is a database, which claims itself and takes no hook")
        attached = self._attached.get(resource)
        if attached is None or attached.guarantee is not Guarantee.FENCED:
            raise ConfigurationError(
                f"the outbox has no fenced handler resource {resource!r}",
                next_step=f"first call outbox.handlers({resource!r}, guarantee='fenced')",
            )

        def define(function: C) -> C:
            with self._changing(resource):
                if resource in self._claims:
                    raise ConfigurationError(f"the claim of resource {resource!r} is defined twice")
                self._claims[resource] = function
                return function

        return define

    def around[A: AroundHook](self, hook: A) -> A:
        """Register ``hook(context)``, which surrounds each call of a handler, query or claim hook, on its thread.

        It returns a context manager, or is a generator that yields once. Its exceptions count as the handler's. The
        first hook to be registered is the outermost. Raises :class:`ConfigurationError` for an async function.
        """
        function = inspect.unwrap(hook)
        if inspect.iscoroutinefunction(function) or inspect.isasyncgenfunction(function):
            raise ConfigurationError("an around hook cannot be async, since it also runs on the threads of handlers")
        with self._changing(*self._concurrency):
            self._around.append(hook)
        return hook

    @contextmanager
    def _changing(self, *resources: str) -> Iterator[None]:
        with self._lock.get():
            if self._submitter is not None and self._take_in is None:
                raise ConfigurationError(
                    "the outbox is in use: define resources and effects before its node is started"
                )
            yield
            self._revision += 1
            self._revisions.update(resources)

    # -- for a worker -------------------------------------------------------------------------------

    def _guarantees(self) -> dict[str, Guarantee]:
        """The resources that were added with :meth:`handlers`."""
        return {name: each.guarantee for name, each in self._attached.items() if each.guarantee is not None}

    def _runner(self, name: str) -> HandlerRunner:
        effects = self._effects.get(name, {})
        if name in self._connects:
            return self._database(name)
        return HandlerRunner(
            name,
            {key: python_effect(each, threads=True) for key, each in effects.items() if each.is_handler},
            guarantee=self._guarantees()[name],
            concurrency=self._concurrency[name],
            claim=self._claims.get(name, ""),
            around=self._around,
        )

    def _database(self, name: str) -> DatabaseRunner:
        effects = {key: python_effect(each, threads=True) for key, each in self._effects.get(name, {}).items()}
        return DatabaseRunner(name, effects, self._connects[name].get(), self._around)

    # -- for the node -------------------------------------------------------------------------------

    def _add_to(self, extensions: Extensions, configuration: NodeConfiguration) -> Extensions:
        """Add the definitions to a node's, reusing unchanged resources. Raises :class:`ConfigurationError`."""
        with self._lock.get():
            if twice := sorted(set(self._attached) & set(configuration.resources)):
                raise ConfigurationError(f"resources {twice} are defined in {configuration.source} and in the outbox")
            self._host.threads = extensions.platform.threads
            return replace(
                extensions,
                resources={
                    name: extensions.resources[name]
                    if extensions.revisions.get(name) == self._revisions[name]
                    else self._definition(name, configuration.cluster.id)
                    for name in self._attached
                }
                | self._machine_definition(extensions, configuration),
                revisions=dict(self._revisions),
                declared={
                    resource: Declared(
                        retry={name: each.retry for name, each in effects.items() if each.retry},
                        on_end={name: each.on_end for name, each in effects.items() if each.on_end},
                    )
                    for resource, effects in self._effects.items()
                },
                sources=self._source_settings(),
                deliveries=dict(self._deliveries),
                runtime=self._runtime or extensions.runtime,
                described=self._described(),
            )

    def _machine_definition(self, extensions: Extensions, configuration: NodeConfiguration) -> dict[str, Definition]:
        """The resource that gives endings and timers to the state machine, if any effect needs it."""
        effects = [each for effects in self._effects.values() for each in effects.values()]
        to_command = {each.on_end.effect: each._to_machine for each in effects if each.on_end and each._to_machine}
        timers = {each.name: each._payloads.decode for each in effects if is_timer(each.resource, each.name)}
        if not to_command and not timers:
            return {}
        if extensions.machine is None and timers:
            raise ConfigurationError(
                "the outbox has a timer, and this node has no state machine",
                next_step="pass the machine:  Node(settings, machine, outbox=outbox)",
            )
        if extensions.machine is None:
            raise ConfigurationError(
                f"the on_end of {', '.join(to_command)} is not an effect, and this node has no state machine",
                next_step="name an effect, or pass the machine:  Node(settings, machine, outbox=outbox)",
            )
        if MACHINE in self._attached or MACHINE in configuration.resources:
            raise ConfigurationError(
                f"endings and timers for the machine need the name {MACHINE!r}", next_step="rename your resource"
            )
        return {MACHINE: Definition(MachineResource(to_command | timers, configuration.cluster.id), FOR_EVER)}

    def _source_settings(self) -> dict[str, SourceSettings]:
        return {name: source_of(name, table) for name, table in self._sources.copy().items()}

    def _definition(self, name: str, cluster_id: str) -> Definition:
        definition = self._attached[name].definition(cluster_id)
        made = definition.resource
        unknown = sorted(set(self._effects.get(name, ())) - made.effects)
        if unknown or made.name != name:
            raise ConfigurationError(
                f"resource {name!r} is attached as {made.name!r} and has no effects {unknown}",
                next_step="declare only effects that it has, and attach it under its own name",
            )
        return definition

    def _described(self) -> dict[str, Any]:
        """The definitions as JSON values by resource name. Nodes compare them to detect mismatched configurations."""
        described = {name: each.described(self._effects.get(name, {})) for name, each in self._attached.items()}
        for name in self._claims:
            described[name]["claim"] = True
        return described
