"""The transaction rules that the SQLite and PostgreSQL ledgers share. No I/O."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator, Sequence

from ...raft.core.errors import FenceError, Outcome, ResourceUnavailable
from ...raft.core.token import FencingToken
from ...raft.logs import get_logger
from ...raft.ports import Attempt, AttemptOutcome, AttemptStatus
from .asking import still_holds
from .ledger import StoredFence, check_kept
from .outcomes import BEHIND, waits

_log = get_logger(__name__)


class Again(Exception):
    """Roll back and execute the batch again, with savepoints."""

    def __init__(self, *, contended: bool = False) -> None:
        super().__init__()
        self.contended = contended
        """An attempt waited for another writer, and would wait again each time it is sent."""


class BatchRefused(Exception):
    """The batch was rolled back by an error that names no attempt, such as a deferred constraint."""

    def __init__(self, outcome: AttemptOutcome) -> None:
        super().__init__(outcome.error)
        self.outcome = outcome
        """The outcome of an attempt that causes this error on its own."""


class OneByOne:
    """Finds the cause of :class:`BatchRefused`: yields attempts, each to be executed inside :meth:`deciding`."""

    def __init__(self, attempts: Sequence[Attempt]) -> None:
        self._attempts = attempts
        self.outcomes: list[AttemptOutcome] = []

    def __iter__(self) -> Iterator[Attempt]:
        blocked: set[str] = set()
        while len(self.outcomes) < len(self._attempts):
            attempt = self._attempts[len(self.outcomes)]
            if attempt.lane in blocked:
                self.outcomes.append(BEHIND)
                continue
            yield attempt
            if attempt.lane and self.outcomes[-1].status is not AttemptStatus.SUCCEEDED:
                blocked.add(attempt.lane)

    @contextlib.contextmanager
    def deciding(self) -> Iterator[None]:
        try:
            yield
        except BatchRefused as error:
            self.outcomes.append(error.outcome)
        except (FenceError, ResourceUnavailable) as error:
            if not self.outcomes:
                raise
            # Earlier attempts are committed and must be reported. The next batch gets the error.
            if error.outcome is Outcome.UNKNOWN:
                self.outcomes.append(AttemptOutcome(AttemptStatus.UNKNOWN, b"", error.message, False))
            self.outcomes += [waits(error.message)] * (len(self._attempts) - len(self.outcomes))


class Claim:
    """What this process has committed to a ledger. A ledger that holds less was restored from an older copy.

    The token reveals a copy from an earlier term. The sequence number of the newest operation, which is never pruned,
    reveals one from the same term.
    """

    def __init__(self, resource: str, cluster: str) -> None:
        self._resource = resource
        self._cluster = cluster
        self._holder = ""
        self._restored: ResourceUnavailable | None = None
        self.token: FencingToken | None = None
        self.newest = 0
        self.pruned = 0
        """The sequence number up to which nothing is left to prune."""

    def made(self, token: FencingToken, holder: str, newest: int) -> None:
        self.token, self._holder, self.newest = token, holder, newest
        self.pruned, self._restored = 0, None

    def check(self, stored: StoredFence | None, newest: int, *, claiming: bool = False) -> None:
        """Log a restore, and raise :class:`ResourceUnavailable` for it until the ledger is claimed again."""
        if stored is not None and stored.cluster != self._cluster:
            return
        try:
            check_kept(self._resource, stored, self.token)
            self._check_newest(newest)
        except ResourceUnavailable as error:
            if self._restored is None:
                _log.error("ledger was restored", resource=self._resource, reason=error.message)
            self._restored = error
        if self._restored is not None and not claiming:
            raise self._restored.with_traceback(None)

    def _check_newest(self, newest: int) -> None:
        if newest < self.newest:
            raise ResourceUnavailable(
                f"resource {self._resource!r} ends at operation {newest}, and had accepted operation {self.newest}: "
                "it was put back to an earlier state",
                next_step="it is claimed again at the next command; effects since the copy are not executed again",
                outcome=Outcome.RETRY,
            )

    def held(self, stored: StoredFence | None, newest: int) -> FencingToken | None:
        """The claimed token, if any. Raises if the fence has moved or the ledger was restored."""
        self.check(stored, newest)
        return self.token if still_holds(self._resource, stored, self._cluster, self.token, self._holder) else None


@contextlib.contextmanager
def refusable(resource: str, token: FencingToken, operations: int) -> Iterator[list[FenceError]]:
    """Wraps a transaction. Raises the refusal put into the list, whether or not its record could be committed."""
    refusal: list[FenceError] = []
    try:
        yield refusal
    except (ResourceUnavailable, BatchRefused):
        if not refusal:
            raise
    if refusal:
        (error,) = refusal
        _log.warning(
            "refused at the fence", resource=resource, code=error.code, token=str(token), operations=operations
        )
        raise error
