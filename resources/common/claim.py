"""What this process has claimed at a ledger."""

from __future__ import annotations

from ...raft.core.errors import Outcome, ResourceUnavailable
from ...raft.core.token import FencingToken
from ...raft.logs import get_logger
from .ledger import StoredFence, check_kept
from .query import still_holds

_log = get_logger(__name__)


class Claim:
    """What this process has committed to a ledger. A ledger that holds less was restored from an older copy.

    A lower token reveals a copy from an earlier term. A copy from the same term is revealed by a lower sequence number
    of the newest record, which is never pruned.
    """

    def __init__(self, resource: str, cluster: str) -> None:
        self._resource = resource
        self._cluster = cluster
        self._holder = ""
        self._restored: ResourceUnavailable | None = None
        self.token: FencingToken | None = None
        self.newest = 0
        self.pruned = 0
        """The sequence number up to which the ledger's records have already been pruned."""

    def made(self, token: FencingToken, holder: str, newest: int = 0) -> None:
        self.token, self._holder, self.newest = token, holder, newest
        self.pruned, self._restored = 0, None

    def check(self, stored: StoredFence | None, newest: int, *, claiming: bool = False) -> None:
        """Detect that the ledger was restored. If so, raise :class:`ResourceUnavailable` until it is claimed again."""
        if stored is not None and stored.cluster != self._cluster:
            return
        try:
            check_kept(self._resource, stored, self.token)
            self._check_newest(newest)
        except ResourceUnavailable as error:
            if self._restored is None:
                _log.error("ledger_restored", resource=self._resource, reason=error.message)
            self._restored = error
        if self._restored is not None and not claiming:
            raise self._restored.with_traceback(None)

    def _check_newest(self, newest: int) -> None:
        if newest < self.newest:
            raise ResourceUnavailable(
                f"resource {self._resource!r} ends at operation {newest}, and had accepted operation {self.newest}: "
                "it was restored to an earlier state",
                next_step="it is claimed again at the next command; effects since the copy are not executed again",
                outcome=Outcome.RETRY,
            )

    def held(self, stored: StoredFence | None) -> FencingToken | None:
        """The claimed token, if any. Raises if the fence has moved or the ledger was restored."""
        return self.token if still_holds(self._resource, stored, self._cluster, self.token, self._holder) else None
