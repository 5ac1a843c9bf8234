"""A folder as a ``fenced`` resource: one rename commits the fence, the operation records and the effects.

All nodes must share the folder on a POSIX-compliant file system, which excludes NFS.
"""

import os
import time
from collections.abc import Callable
from functools import partial
from typing import ClassVar

from ...base.errors import Outcome
from ...base.token import FencingToken
from ...base.values import encode
from ...outbox.first_use import FirstUse
from ...outbox.resource import Attempt, AttemptOutcome, Guarantee, QueryResult
from ..common.adapter import ResourceThread
from ..common.errors import unavailable
from ..common.ledger.bounded_adapter import BoundedAdapter, Change
from ..common.ledger.query import UNKNOWN
from ..common.ledger.records import StoredFence, check_release
from ..common.outcomes import failed, succeeded, unknown_effect, waits
from ..common.templates.template import NotBindable
from .calls import Calls
from .effect import STATE_FOLDER, Deferred, Plan
from .state import State
from .store import FileStore
lazy from .settings import Settings


class FileResource(BoundedAdapter):
    """A resource of kind ``file`` (``outbox.resource.Resource``).

    It deduplicates the latest ``kept`` operations and reports older ones as in doubt. ``calls`` is the operating
    system.
    """

    kind: ClassVar[str] = "file"
    no_modes = ("a file system does not report who writes", "let only the nodes' user write to the folder")

    def __init__(self, settings: Settings, cluster_id: str, *, calls: Calls | None = None) -> None:
        super().__init__(settings.name, settings.effects, cluster_id, settings.batch_limit, time.time_ns)
        self._path = self._address = os.path.abspath(settings.path)
        self._steps = {name: settings.compile(name, effect) for name, effect in settings.effects.items()}
        self._store = FileStore(self.name, self._path, cluster_id, settings.kept, calls or Calls())
        self._first_use = FirstUse(self.name, Guarantee.FENCED)
        self._thread = ResourceThread(self.name)

    async def open(self) -> None:
        """Create missing folders and check that the state file is readable."""
        self._thread.start()
        if self._first_use.needs_fence and await self._read_fence() is None:
            raise self._first_use.refusal(f"{self._path} is missing, or lacks this resource's state in {STATE_FOLDER}")
        if self._first_use.is_current:
            await self._call(self._store.open)
        await self._call(self._store.load)

    async def close(self) -> None:
        await self._thread.stop()

    async def query(self, attempt: Attempt) -> QueryResult:
        state = await self._call(self._store.load)
        claimed = self._claimed.held(state.ledger.fence)
        # Answer "unknown" until the last commit's files are in place and synced, because until then a power loss can
        # undo that commit.
        return state.ledger.find(attempt, claimed) if claimed and self._store.is_completed(state) else UNKNOWN

    async def release(self, token: FencingToken, holder: str, owner: str) -> bool:
        def decide(state: State, _: Plan) -> bool:
            released = state.ledger.release(self._cluster_id, token, holder, owner, self._time_ns())
            if released:
                self._store.forget_refusals()
            return released

        # Check the ledger's owner before calling the store. The store first removes other leaders' staging folders,
        # which must not happen if the release is going to be refused.
        wanted = check_release(self.name, await self._read_fence(), self._cluster_id, owner)
        return wanted and await self._call(self._store.change, token, holder, decide, owner)

    async def _read_fence(self) -> StoredFence | None:
        return (await self._call(self._store.load)).ledger.fence

    async def _change[T](self, token: FencingToken, holder: str, change: Change[T]) -> T:
        def decide(state: State, plan: Plan) -> T:
            return change(state.ledger, partial(self._apply, plan))

        return await self._call(self._store.change, token, holder, decide)

    async def _record_refusal(self, token: FencingToken, holder: str, operations: list[str], code: str) -> None:
        state = await self._call(self._store.load)
        if row := state.ledger.refuse(token, holder, operations, code, self._time_ns()):
            await self._call(self._store.note_refusal, row)

    async def _call[T](self, work: Callable[..., T], *arguments: object) -> T:
        try:
            return await self._thread.call(work, *arguments)
        except OSError as error:
            fix = "check the folder, its disk and this user's permissions"
            raise unavailable(self.name, f"{self._path}: {error}", fix, Outcome.UNKNOWN) from error

    def _apply(self, plan: Plan, attempt: Attempt) -> AttemptOutcome:
        steps = self._steps.get(attempt.effect)
        if steps is None:
            return unknown_effect(attempt)
        try:
            return succeeded(encode({"files": plan.add(steps, attempt)}))
        except NotBindable as reason:
            return failed(reason)
        except Deferred as reason:
            return waits(str(reason))
