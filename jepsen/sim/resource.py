"""A simulated external resource: a :class:`FakeResource` with outages, lost answers and a record of every call.

A call in flight arrives even if the calling process has died. A call that arrives after a newer leader was elected is
called a *zombie*.
"""

import hashlib
from collections import deque
from collections.abc import Callable, Coroutine, Mapping, Sequence
from copy import copy
from dataclasses import dataclass
from random import Random
from typing import Any, NamedTuple

from ...base.errors import FencepostError, ResourceUnavailable
from ...base.errors import Outcome as OutcomeOf
from ...base.token import FencingToken
from ...outbox.capabilities import Success
from ...outbox.dispatch.policy import ActivationPolicy, DispatchPolicy, RetryPolicy
from ...outbox.resource import Attempt, AttemptOutcome, Guarantee, QueryStatus
from ...testing.virtual.loop import SimLoop
from .memory_resource import Effect, FakeResource, MemoryStore
from .settings import ResourceSettings
lazy from .observer import Hooks

READ_ONLY = frozenset({"fence", "query", "look-up"})


class ResourceSpec(NamedTuple):
    """The definition of a simulated resource. ``effects`` lists the effect names, or maps each name to a function that
    may raise as a handler does.
    """

    name: str = "ledger"
    effects: Mapping[str, Effect] | tuple[str, ...] = ("credit",)
    guarantee: Guarantee = Guarantee.FENCED
    batch_limit: int = 512
    concurrency: int = 1
    policy: RetryPolicy = RetryPolicy()
    activation: ActivationPolicy = ActivationPolicy()
    settings: ResourceSettings = ResourceSettings()
    dispatch: DispatchPolicy = DispatchPolicy()
    queryable: bool = False
    """Whether the resource can be asked if a command was applied. Such a resource must be fenced. Otherwise an attempt
    could still arrive after the answer "not applied".
    """
    key_lifetime_ns: int = 0
    """How long a keyed resource remembers an operation id; 0 for ever."""
    one_per_lane: bool = False
    """Whether the attempts of a batch run side by side, as in a worker. They then take effect from last to first."""


def payload_digest(payload: bytes) -> bytes:
    return hashlib.blake2b(payload, digest_size=8).digest()


class AttemptRecord(NamedTuple):
    """One attempt of a call, and its outcome."""

    operation_id: str
    index: int  # type: ignore[assignment]  # the thesis's word; tuple.index is not used
    lane: str
    number: int
    digest: bytes
    """The digest of the command in the log."""
    payload_digest: bytes
    """The digest of the payload as received."""
    outcome: AttemptOutcome | None
    """None if the whole call was rejected."""


class ResourceCall(NamedTuple):
    """A call that reached a resource."""

    number: int
    time_ns: int
    """When the resource decided."""
    sent_ns: int
    resource: str
    kind: str
    """``claim``, ``execute``, ``fence``, ``query`` or ``look-up``."""
    node: str
    boot: int
    token: FencingToken
    holder: str
    decision: str
    """``accepted``, or an error code."""
    attempts: tuple[AttemptRecord, ...]
    zombie: bool
    """Whether a leader of a later term had already been elected when the call arrived."""

    @property
    def read_only(self) -> bool:
        """Whether the call is read-only, and so needs no token."""
        return self.kind in READ_ONLY


@dataclass(slots=True, eq=False)
class Request:
    """A call in flight."""

    kind: str
    node: str
    boot: int
    token: FencingToken
    holder: str
    attempts: Sequence[Attempt]
    sent_ns: int
    reply: Callable[[Any, BaseException | None], None]
    """Sends ``(result, error)`` back to the caller. The reply may be lost on the way."""
    guarantee: Guarantee | None = None
    """The guarantee that the caller's file declares. A caller that declares ``naked`` sends no idempotency key."""
    successes: Sequence[Success] = ()
    """What a ``look-up`` asks about."""


NO_TOKEN = FencingToken(0, 0)


class OutsideResource:
    def __init__(
        self,
        spec: ResourceSpec,
        outside: SimLoop,
        chance: Random,
        hooks: Hooks,
        *,
        cluster_id: str,
        newest_token: Callable[[], FencingToken],
    ) -> None:
        self.spec = spec
        self.name = spec.name
        self.settings = spec.settings
        self.store = MemoryStore()
        self.calls: list[ResourceCall] = []
        self.was_restored = False
        self.lost_effects: set[str] = set()
        """The operation ids of the effects that a restore has ever undone."""
        self.zombies = 0
        self.unreached: dict[str, None] = {}
        """Nodes that are partitioned from this resource."""
        self.hanging = False
        self.lost_answers = 0
        """The number of answers still to drop."""
        self._lose_silently = False
        self.outside = outside
        self._chance = chance
        self.hooks = hooks
        self._newest_token = newest_token
        self._connections = 0
        """Incremented each time all connections break."""
        self._open: dict[Request, None] = {}
        self._held: list[Request] = []
        self._expected: dict[Request, None] = {}
        """Calls that were sent, and neither executed nor dropped yet."""
        self._keys: deque[tuple[int, str]] = deque()
        """(expiry, operation id) of the keys that will be forgotten."""
        self.inner = FakeResource(
            spec.name,
            spec.effects,
            store=self.store,
            cluster_id=cluster_id,
            guarantee=spec.guarantee,
            batch_limit=spec.batch_limit,
            concurrency=spec.concurrency,
        )

    # -- faults -------------------------------------------------------------------------------------

    def go_down(self) -> None:
        """Break all connections and refuse new calls."""
        self.store.down = True
        self._break_connections()

    def come_up(self) -> None:
        self.store.down = False

    def restart(self) -> None:
        """Break all connections. A call in flight may still execute, but gets no answer."""
        self.hanging = False
        for request in self._held:
            self._expected.pop(request, None)
        self._held.clear()
        self._break_connections()

    def hang(self) -> None:
        """Hold incoming calls until ``go_on`` or ``restart``."""
        self.hanging = True

    def go_on(self) -> None:
        """Execute the held calls."""
        self.hanging = False
        held, self._held = self._held, []
        for request in held:
            self.outside.call_after_ns(self._service_ns(), self._act, request, self._connections)

    def lose_answers(self, count: int = 1, *, told: bool = True) -> None:
        """Drop the next ``count`` answers. With ``told`` the caller sees a reset, otherwise a timeout."""
        self.lost_answers = count
        self._lose_silently = not told

    def backup(self) -> MemoryStore:
        made = MemoryStore()
        vars(made).update({name: copy(value) for name, value in vars(self.store).items()})
        return made

    def restore(self, backup: MemoryStore) -> None:
        """Restore a backup, which also rolls back the fence and the deduplication records."""
        self.was_restored = True
        self.lost_effects |= {name for _, name in set(self.store.effects).difference(backup.effects)}
        vars(self.store).update({name: copy(value) for name, value in vars(backup).items()}, down=self.store.down)
        for hook in self.hooks.on_restored:
            hook(self)
        self._break_connections()

    def _break_connections(self) -> None:
        self._connections += 1
        broken, self._open = list(self._open), {}
        for request in broken:
            if request.node not in self.unreached:
                request.reply(None, ResourceUnavailable(f"resource {self.name!r}: connection reset"))

    # -- calls --------------------------------------------------------------------------------------

    def send(self, request: Request, latency_ns: int) -> None:
        self._expected[request] = None
        self.outside.call_after_ns(latency_ns, self.arrive, request)

    def serves(self, node: str) -> bool:
        """Whether no fault affects this node's calls."""
        slow = self.settings._replace(tail_max_ns=0) != self.spec.settings._replace(tail_max_ns=0)
        return not (self.store.down or self.hanging or self.lost_answers or slow or node in self.unreached)

    def holds(self, operation_id: str) -> bool:
        """Whether the ledger has this command's effect."""
        return (self.name, operation_id) in self.store.first

    def expects(self, operation_id: str) -> bool:
        """Whether a call with this operation id is in flight."""
        return any(each.operation_id == operation_id for request in self._expected for each in request.attempts)

    def arrive(self, request: Request) -> None:
        self._expected.pop(request, None)
        if request.node in self.unreached:
            return
        if self.store.down:
            away = ResourceUnavailable(f"resource {self.name!r} is down", outcome=OutcomeOf.RETRY)
            request.reply(None, away)
            return
        self._open[request] = self._expected[request] = None
        if self.hanging:
            self._held.append(request)
        else:
            self.outside.call_after_ns(self._service_ns(), self._act, request, self._connections)

    def _service_ns(self) -> int:
        settings = self.settings
        return settings.service_min_ns + int(self._chance.random() * settings.service_spread_ns)

    def _act(self, request: Request, connections: int) -> None:
        """Execute a call atomically and answer it."""
        self._expected.pop(request, None)
        if connections != self._connections and self._chance.random() < 0.5:
            return  # After a reset, half of the calls are dropped and half execute unanswered.
        result: Any = None
        error: FencepostError | None = None
        inner = self.inner
        try:
            if request.kind == "execute":
                result = self._execute(request)
            elif request.kind == "claim":
                result = _run_now(inner.claim(request.token, request.holder))
            elif request.kind == "query":
                result = _run_now(inner.query(request.attempts[0]))
            elif request.kind == "look-up":
                result = [
                    QueryStatus.APPLIED if self.holds(each.operation_id) else QueryStatus.NOT_APPLIED
                    for each in request.successes
                ]
            else:
                result = _run_now(inner.fence())
        except FencepostError as raised:
            error = raised
        self._record(request, result, error)
        if request not in self._open:
            return
        del self._open[request]
        if self.lost_answers:
            self.lost_answers -= 1
            if self._lose_silently:
                return
            result, error = None, ResourceUnavailable(f"resource {self.name!r}: connection reset")
        if request.node not in self.unreached:
            request.reply(result, error)

    def _execute(self, request: Request) -> list[AttemptOutcome]:
        now_ns, store, keys = self.outside.agenda.now_ns, self.store, self._keys
        while keys and keys[0][0] <= now_ns:
            store.first.pop((self.name, keys.popleft()[1]), None)
        before = len(store.effects)
        if self.spec.guarantee is Guarantee.KEYED and request.guarantee is Guarantee.NAKED:
            known, store.first = store.first, {}
            outcomes = _run_now(self.inner.execute(request.token, request.holder, request.attempts))
            store.first = known
            return outcomes
        outcomes = _run_now(self.inner.execute(request.token, request.holder, request.attempts))
        if lifetime_ns := self.spec.key_lifetime_ns:
            keys.extend((now_ns + lifetime_ns, operation_id) for _, operation_id in store.effects[before:])
        return outcomes

    def _record(self, request: Request, result: Any, error: FencepostError | None) -> None:
        zombie = request.kind not in READ_ONLY and request.token < self._newest_token()
        attempts = request.attempts if request.kind == "execute" else ()
        outcomes = result if attempts and error is None else [None] * len(attempts)
        call = ResourceCall(
            len(self.calls) + 1,
            self.outside.agenda.now_ns,
            request.sent_ns,
            self.name,
            request.kind,
            request.node,
            request.boot,
            request.token,
            request.holder,
            "accepted" if error is None else error.code,
            tuple(
                AttemptRecord(
                    attempt.operation_id,
                    attempt.index,
                    attempt.lane,
                    attempt.number,
                    attempt.digest,
                    payload_digest(attempt.payload),
                    outcome,
                )
                for attempt, outcome in zip(attempts, outcomes, strict=True)
            ),
            zombie,
        )
        self.calls.append(call)
        self.zombies += zombie
        for hook in self.hooks.on_resource:
            hook(call)


def _run_now[T](work: Coroutine[Any, Any, T]) -> T:
    """Run a coroutine that never suspends."""
    try:
        work.send(None)
    except StopIteration as ended:
        result: T = ended.value
        return result
    raise AssertionError("the atomic step of a resource must not suspend")
