"""The parts of ``outbox.resource.Resource`` that do not depend on the kind."""

import asyncio
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable, Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import Any, ClassVar

from ...base.token import FencingToken
from ...outbox.capabilities import Capabilities
from ...outbox.resource import Attempt, AttemptOutcome, Fence, Guarantee, StoredFence
from .errors import misconfigured, unavailable
from .ledger.claim import Claim
from .ledger.records import check_fence


def fence_of(stored: StoredFence | None) -> Fence | None:
    return None if stored is None else Fence(stored.token, stored.holder)


class Adapter(Capabilities, ABC):
    kind: ClassVar[str]
    batch_limit = concurrency = 1

    def __init__(self, name: str, effects: Iterable[str], cluster_id: str) -> None:
        self.name = name
        self.effects = frozenset(effects)
        self._cluster_id = cluster_id

    async def execute(self, token: FencingToken, holder: str, attempts: Sequence[Attempt]) -> list[AttemptOutcome]:
        """Execute a batch in order, and return one outcome per attempt."""
        if len(attempts) > self.batch_limit:
            raise AssertionError(f"{len(attempts)} attempts for a batch limit of {self.batch_limit}")
        return await self._batch(token, holder, attempts)

    @abstractmethod
    async def _batch(self, token: FencingToken, holder: str, attempts: Sequence[Attempt]) -> list[AttemptOutcome]: ...


class LocalFenceAdapter(Adapter):
    """The base class for a target that stores no fence. Tokens are compared in this process only.

    Each call carries one attempt, so a slow attempt delays only its lane. A refusal does not prove that the command was
    never applied, because the target may not look for earlier attempts.
    """

    def __init__(self, name: str, effects: Iterable[str], cluster_id: str, concurrency: int) -> None:
        super().__init__(name, effects, cluster_id)
        self.concurrency = concurrency
        self._fence: StoredFence | None = None

    @abstractmethod
    async def _attempt(self, token: FencingToken, holder: str, attempt: Attempt) -> AttemptOutcome: ...

    async def fence(self) -> Fence | None:
        """The highest token that this process has seen. The target is not asked."""
        return fence_of(self._fence)

    async def claim(self, token: FencingToken, holder: str) -> Fence | None:
        before = fence_of(self._fence)
        self._pass_fence(token, holder)
        return before

    async def _batch(self, token: FencingToken, holder: str, attempts: Sequence[Attempt]) -> list[AttemptOutcome]:
        self._pass_fence(token, holder)
        return [await self._attempt(token, holder, attempt) for attempt in attempts]

    def _pass_fence(self, token: FencingToken, holder: str) -> None:
        if check_fence(self.name, self._fence, self._cluster_id, token, holder):
            self._fence = StoredFence(self.name, self._cluster_id, token, holder)


class LedgerAdapter(Adapter):
    """The base class for a target that checks the fence, deduplicates and applies a batch in one atomic step.

    Batches run one at a time, since concurrent batches would only wait for the lock on the fence. After
    :class:`ResourceUnavailable` the same attempts may be sent again. ``time_ns`` is the wall clock for timestamps.
    """

    refusal_is_definite = True

    def __init__(
        self, name: str, effects: Iterable[str], cluster_id: str, batch_limit: int, time_ns: Callable[[], int]
    ) -> None:
        if not cluster_id:
            raise misconfigured(name, "it has no cluster id to fence by")
        super().__init__(name, effects, cluster_id)
        self.batch_limit = batch_limit
        self._time_ns = time_ns
        self._claimed = Claim(name, cluster_id)

    @abstractmethod
    async def _read_fence(self) -> StoredFence | None: ...

    @property
    def guarantee(self) -> Guarantee:
        """Fenced, unless ``guarantee_reason`` says why the target may lose the fence or an acknowledged write."""
        return Guarantee.KEYED if self.guarantee_reason else Guarantee.FENCED

    @property
    def absence_is_final(self) -> bool:
        return self.guarantee is Guarantee.FENCED

    async def fence(self) -> Fence | None:
        return fence_of(await self._read_fence())

    async def foreign_fence(self) -> StoredFence | None:
        stored = await self._read_fence()
        return stored if stored and stored.cluster != self._cluster_id else None


class ResourceThread:
    """Runs a resource's blocking calls in order on a dedicated thread.

    A hung disk then blocks neither an event loop nor asyncio's default thread pool.
    """

    def __init__(self, name: str) -> None:
        self._name = name
        self._executor: ThreadPoolExecutor | None = None

    def start(self) -> None:
        self._executor = self._executor or ThreadPoolExecutor(1, thread_name_prefix=f"resource-{self._name}")

    async def call[T](self, work: Callable[..., T], *arguments: Any) -> T:
        """Run ``work`` on the thread. If the caller is cancelled, ``work`` goes on and the next call waits for it."""
        if self._executor is None:
            raise unavailable(self._name, "it is not open")
        return await asyncio.get_running_loop().run_in_executor(self._executor, work, *arguments)

    async def stop(self, last: Callable[[], None] = lambda: None) -> None:
        """Finish the queued calls, run ``last``, and stop the thread. Safe to call twice."""
        executor, self._executor = self._executor, None
        if executor is not None:
            await asyncio.get_running_loop().run_in_executor(executor, last)
            executor.shutdown(wait=False)
