"""Remembers what this process has written to a ledger, in order to notice a restore from an older copy."""

from ....base.errors import Outcome, ResourceUnavailable
from ....base.logs import get_logger
from ....base.token import FencingToken
from .query import still_holds
from .records import StoredFence, check_kept

_log = get_logger(__name__)


class Claim:
    """The token and the newest sequence number that this process has committed to a ledger.

    If the ledger later shows a lower token, it was restored from a copy made in an earlier term. If its newest record
    has a lower sequence number, the copy is from the same term. Pruning never deletes the newest record.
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
        """The token that this process has claimed, if any. Raises if the ledger's fence is no longer that token."""
        return self.token if still_holds(self._resource, stored, self._cluster, self.token, self._holder) else None
