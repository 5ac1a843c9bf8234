"""A database's handlers as a resource of a node."""

from collections.abc import Iterable, Sequence
from typing import Any

from ...base.signatures import signature_of
from ...base.token import FencingToken
from ...outbox.capabilities import Success
from ...outbox.resource import Attempt, AttemptOutcome, Fence, Guarantee, QueryStatus, StoredFence
from ...outbox.sighting import Sighting
from ...resources.common.adapter import LocalFenceAdapter, fence_of
from ...resources.common.errors import misconfigured
from ...resources.common.outcomes import waits
from ...resources.python.adapter import PythonResource
from ...resources.python.call import Call, TransactionStep
from ...resources.python.handler import is_async
from ...resources.python.runner import Leader
from .runner import DatabaseRunner


class DatabaseResource(PythonResource):
    """The resource that ``Outbox.database`` adds to a node. It keeps its fence in the database's ledger."""

    refusal_is_definite = True
    _has_ledger = True
    no_modes = ("fencepost cannot see which tables its handlers write to", "let only the handlers' role write to them")
    _runner: DatabaseRunner

    def __init__(self, runner: DatabaseRunner, cluster_id: str) -> None:
        super().__init__(runner.name, runner.effects, guarantee=Guarantee.FENCED, cluster_id=cluster_id)
        self.concurrency = runner.concurrency
        self.absence_is_final = True
        self._runner = runner
        self._first_use = runner.ledger.first_use

    async def open(self) -> None:
        """Connect, and create the ledger. Raises :class:`ConfigurationError` or :class:`ResourceUnavailable`."""
        self._runner.load()  # This imports nothing, so it cannot block the loop.
        self._runner.start()
        await self._runner.ledger.fence()
        self.concurrency = self._runner.concurrency

    async def _sight(self, *, watch: bool) -> Sighting:
        return await self._runner.ledger.sight(watch=watch)

    async def claim(self, token: FencingToken, holder: str) -> Fence | None:
        self._exposures = await self._runner.ledger.exposures()
        before = await self._runner.ledger.claim(Leader(self._cluster_id, token, holder))
        await LocalFenceAdapter.claim(self, token, holder)
        return fence_of(before)

    async def _call_handler(self, token: FencingToken, holder: str, attempt: Attempt) -> AttemptOutcome:
        """Run the handler in a transaction. Its timeout begins only once it has a slot."""
        leader = Leader(self._cluster_id, token, holder)

        def begin(transaction: TransactionStep) -> Call | AttemptOutcome:
            return (
                waits("") if self._is_revoked(token) else self._runner.begin(leader, attempt, transaction=transaction)
            )

        return await self._runner.execute(leader, attempt, self._timeout_s(attempt), begin)

    async def fence(self) -> Fence | None:
        return fence_of(await self._runner.ledger.fence())

    async def foreign_fence(self) -> StoredFence | None:
        stored = await self._runner.ledger.fence()
        return stored if stored and stored.cluster != self._cluster_id else None

    async def release(self, token: FencingToken, holder: str, owner: str) -> bool:
        return await self._runner.ledger.release(Leader(self._cluster_id, token, holder), owner)

    async def _rule_out(self, token: FencingToken, holder: str, attempt: Attempt) -> bool:
        await self._runner.ledger.rule_out(Leader(self._cluster_id, token, holder), attempt)
        return True

    async def _find_server(self, left: str = "") -> str:
        return await self._runner.ledger.find_server(left)

    async def _look_up_successes(self, successes: Sequence[Success], server: str = "") -> list[QueryStatus]:
        claimed = self._fence.token if self._fence else None
        return await self._runner.ledger.look_up_successes(self._cluster_id, claimed, successes, server)

    async def forget(self, token: FencingToken, holder: str, below: int, limit: int) -> bool:
        return await self._runner.ledger.forget(Leader(self._cluster_id, token, holder), below, limit)


def check_handler(resource: str, function: Any, others: Iterable[Any], *, has_query: bool) -> None:
    """Raise :class:`ConfigurationError` unless ``function`` can be a handler of a database that has ``others``."""
    name = getattr(function, "__name__", function)
    try:
        signature_of(function).bind(None, None, None)
    except TypeError:
        raise misconfigured(resource, f"{name} must take a context, a payload and a connection") from None
    if has_query:
        raise misconfigured(resource, f"{name} has a query, but the ledger answers queries", "remove query=")
    if any(is_async(each) != is_async(function) for each in others):
        why = f"{name} and an earlier handler differ in being async, but both get their connection from one connect"
        raise misconfigured(resource, why, "make them alike, or add a second database resource")
