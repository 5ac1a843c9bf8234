"""The effects thread of a simulated process, and its clients for the resources."""

from collections.abc import Callable, Coroutine, Sequence
from random import Random
from typing import Any

from ...base.errors import ResourceUnavailable
from ...base.token import FencingToken
from ...outbox.capabilities import Success
from ...outbox.dispatch.calls.runtime import Completion
from ...outbox.resource import Attempt, AttemptOutcome, AttemptStatus, Fence, Guarantee, QueryResult, QueryStatus
from ...testing.virtual.loop import SimLoop
from .resource import NO_TOKEN, OutsideResource, Request, ResourceSpec
from .settings import tail_delay_ns


class SimRuntime:
    """Runs effects on a simulated thread. Implements ``EffectsRuntime``. Switching threads takes no virtual time."""

    def __init__(self, node: SimLoop, effects: SimLoop) -> None:
        self._node = node
        self._effects = effects
        self.unfinished = 0
        """The number of unfinished tasks, which may still call a resource."""

    def run(self, work: Callable[[], Coroutine[Any, Any, Any]], done: Completion) -> None:
        def finished(result: Any, error: BaseException | None) -> None:
            self.unfinished -= 1
            done(result, error)

        async def carry() -> None:
            try:
                result = await work()
            except BaseException as error:  # Including cancellation: the caller must always get a completion.
                self._node.call_soon(finished, None, error)
            else:
                self._node.call_soon(finished, result, None)

        self.unfinished += 1
        self._effects.call_soon(lambda: self._effects.create_task(carry()))

    async def close(self) -> None:
        self._effects.die()


class ResourceClient:
    """``ports.Resource``: one process's client for a resource, with latency in both directions."""

    kind = "memory"
    dedupes_by_position = False
    refusal_is_definite = True

    def __init__(
        self, outside: OutsideResource, spec: ResourceSpec, thread: SimLoop, node: str, boot: int, chance: Random
    ) -> None:
        self.spec = spec
        """The definition in this node's file."""
        self.name = spec.name
        self.guarantee = spec.guarantee
        self.batch_limit = spec.batch_limit
        self.concurrency = spec.concurrency
        self.one_per_lane = spec.one_per_lane
        self.effects = frozenset(spec.effects)
        self._has_ledger = spec.guarantee is Guarantee.FENCED
        self.running: list[tuple[int, str]] = []
        """The start and the first operation id of each ``execute`` call that the node is waiting for."""
        self.closed = False
        self._outside = outside
        self._thread = thread
        self._node = node
        self._boot = boot
        self._chance = chance

    @property
    def under_way(self) -> int:
        return len(self.running)

    async def open(self) -> None:
        pass

    async def close(self) -> None:
        self.closed = True

    async def claim(self, token: FencingToken, holder: str) -> Fence | None:
        result: Fence | None = await self._call("claim", token, holder, ())
        return result

    async def fence(self) -> Fence | None:
        result: Fence | None = await self._call("fence", NO_TOKEN, "", ())
        return result

    async def execute(self, token: FencingToken, holder: str, attempts: Sequence[Attempt]) -> list[AttemptOutcome]:
        if self.closed:
            raise ResourceUnavailable(f"the client of resource {self.name!r} is closed")
        self.running.append(call := (self._thread.agenda.now_ns, attempts[0].operation_id))
        for hook in tuple(self._outside.hooks.on_effect):
            hook(self._node, self.name, token)
        try:
            step = -1 if self.one_per_lane else 1
            outcomes: list[AttemptOutcome] = await self._call("execute", token, holder, attempts[::step])
            return outcomes[::step]
        except ResourceUnavailable as error:
            if self.guarantee is Guarantee.FENCED:
                raise
            # Imitate an unfenced handler. It reports a timeout or a refused connection as the outcome of each attempt,
            # and does not fail the whole call.
            definite = error.outcome.value != "unknown"
            status = AttemptStatus.RETRY if definite else AttemptStatus.UNKNOWN
            return [AttemptOutcome(status, b"", str(error), False)] * len(attempts)
        finally:
            self.running.remove(call)

    async def _look_up_successes(self, successes: Sequence[Success], server: str = "") -> list[QueryStatus]:
        found: list[QueryStatus] = await self._call("look-up", NO_TOKEN, "", (), successes)
        return found

    async def _call(
        self,
        kind: str,
        token: FencingToken,
        holder: str,
        attempts: Sequence[Attempt],
        successes: Sequence[Success] = (),
    ) -> Any:
        thread = self._thread
        answered = thread.create_future()
        settings = self._outside.settings

        def reply(result: Any, error: BaseException | None) -> None:
            thread.call_after_ns(self._latency_ns(), settle, result, error)

        def settle(result: Any, error: BaseException | None) -> None:
            if answered.done():
                return
            if error is None:
                answered.set_result(result)
            else:
                answered.set_exception(error)

        request = Request(
            kind,
            self._node,
            self._boot,
            token,
            holder,
            attempts,
            thread.agenda.now_ns,
            reply,
            self.guarantee,
            successes,
        )
        # Scheduled outside the process, so that the call arrives even if the process dies.
        self._outside.send(request, self._latency_ns())
        timeout = ResourceUnavailable(f"no answer within {settings.patience_ns / 1e9:g} s from resource {self.name!r}")
        timer = thread.call_after_ns(settings.patience_ns, settle, None, timeout)
        try:
            return await answered
        finally:
            timer.cancel()

    def _latency_ns(self) -> int:
        settings = self._outside.settings
        drawn = self._chance.random()
        if drawn < settings.tail:
            return settings.latency_min_ns + tail_delay_ns(settings, self._chance)
        return settings.latency_min_ns + int(drawn * settings.latency_spread_ns)


class QueryableClient(ResourceClient):
    """A resource client that can also ask whether a command was applied. Implements ``ports.QueryableResource``."""

    absence_is_final = True

    async def query(self, attempt: Attempt) -> QueryResult:
        answer: QueryResult = await self._call("query", NO_TOKEN, "", (attempt,))
        return answer
