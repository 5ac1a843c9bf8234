"""What the kinds ``python`` and ``service`` share: both call a user's handlers, whose author declares the guarantee."""

from abc import abstractmethod
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass
from typing import Any

from ...base.errors import ConfigurationError, FenceError
from ...base.settings import BOOL, PAUSE, choice, count, setting
from ...base.token import FencingToken
from ...base.units import SECOND
from ...outbox.resource import QUERY_FAILED, Attempt, AttemptOutcome, AttemptStatus, Guarantee, QueryResult, QueryStatus
from .adapter import LocalFenceAdapter
from .ledger.query import UNKNOWN, Lookup, past_horizon
from .outcomes import replayed, waits
from .registration import ResourceSettings
from .shared_settings import check_opt_in

TIMEOUT_NS = 30 * SECOND

CLAIM_TIMEOUT_S = 8.0
"""The timeout of the user's claim hook. It expires before the leader's claim timeout, so the error names the hook."""

HORIZON_NS = 23 * 3600 * SECOND
"""The default time for which a command may be retried. Many APIs forget an idempotency key after a day."""


class HandlerAdapter(LocalFenceAdapter):
    """Decides when a handler or its query is called. Subclasses make the calls.

    For a ``keyed`` resource, ``horizon_ns`` is how long a command may be retried before the target may have forgotten
    its key. 0 means no limit.
    """

    no_modes = (
        "fencepost cannot see what its handlers write to",
        "pass the token and operation id to a system that checks them",
    )
    absence_is_final = False
    """A query's "not applied" is not final: without a claim hook, an older attempt may still reach the target."""

    def __init__(
        self,
        name: str,
        effects: Iterable[str],
        cluster_id: str,
        concurrency: int,
        guarantee: Guarantee,
        allow_duplicates: bool,
        horizon_ns: int,
    ) -> None:
        if guarantee is Guarantee.NAKED and not allow_duplicates:
            raise ConfigurationError(
                f"resource {name!r} is naked: its target cannot detect a repeated effect",
                next_step=f"pass the operation id on as a key and declare it keyed, or set allow_duplicates = true "
                f"under [resources.{name}]",
            )
        super().__init__(name, effects, cluster_id, concurrency)
        self.guarantee = guarantee
        self._horizon_ns = horizon_ns if guarantee is Guarantee.KEYED else 0
        self.retry_horizon_ns = (horizon_ns or HORIZON_NS) if guarantee is Guarantee.KEYED else 0
        self._revoked: FencingToken | None = None

    @abstractmethod
    async def _call_handler(self, token: FencingToken, holder: str, attempt: Attempt) -> AttemptOutcome: ...

    @abstractmethod
    async def _call_query(self, token: FencingToken, holder: str, attempt: Attempt) -> Lookup: ...

    async def revoke(self, token: FencingToken) -> None:
        """Call no more handlers under ``token``, because its leader was deposed."""
        self._revoked = max(token, self._revoked or token)

    async def query(self, attempt: Attempt) -> QueryResult:
        """Call the effect's query for a command in doubt."""
        if self._fence is None:
            return UNKNOWN
        lookup = await self._call_query(self._fence.token, self._fence.holder, attempt)
        return QUERY_FAILED if lookup.error and not lookup.transient else lookup.answered(self.name)

    def _is_past_horizon(self, attempt: Attempt) -> bool:
        return 0 < self._horizon_ns < attempt.age_ns

    def _is_revoked(self, token: FencingToken) -> bool:
        return self._revoked is not None and token <= self._revoked

    async def _attempt(self, token: FencingToken, holder: str, attempt: Attempt) -> AttemptOutcome:
        if self._is_past_horizon(attempt):
            known = past_horizon(attempt, await self._call_query(token, holder, attempt))
            if known is not None:
                return known
        if self._is_revoked(token):
            return waits("")
        outcome = await self._call_handler(token, holder, attempt)
        if outcome.status is AttemptStatus.UNKNOWN and self.guarantee is Guarantee.NAKED:
            # Ask the effect's query, but trust only the answer APPLIED, since the handler's request may still be in
            # flight. Suppress a FenceError from the query. Otherwise the attempt would be recorded as not applied, and
            # the next leader would repeat it.
            with suppress(FenceError):
                lookup = await self._call_query(token, holder, attempt)
                if lookup.found is QueryStatus.APPLIED:
                    return replayed(lookup.result)
        return outcome


@dataclass(frozen=True, kw_only=True)
class HandlerSettings(ResourceSettings):
    compared = ("horizon_ns",)
    effect_not_compared = ("timeout_ns",)

    guarantee_name: str = setting(
        "guarantee", choice("fenced", "keyed", "naked"), "what the other side enforces: fenced, keyed or naked"
    )
    allow_duplicates: bool = setting("allow_duplicates", BOOL, "the opt-in that a naked resource needs", default=False)
    horizon_ns: int = setting(
        "horizon",
        PAUSE,
        "for keyed: how long after its first attempt a command may be retried; 0s for no limit",
        default=HORIZON_NS,
    )
    concurrency: int = setting("concurrency", count(1, 10_000), "calls at once", default=16)

    @property
    def guarantee(self) -> Guarantee:
        return Guarantee(self.guarantee_name)

    def validate(self, table: Mapping[str, Any]) -> Iterator[tuple[str, str]]:
        yield from check_opt_in(self.guarantee, self.allow_duplicates)
