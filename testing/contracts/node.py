"""A test node: a handler or resource with its own thread and event loop, standing in for a process."""

import asyncio
import gc
import queue
import sys
import threading
import traceback
import warnings
from collections.abc import Callable, Coroutine, Sequence
from concurrent.futures import Future
from dataclasses import replace
from enum import StrEnum
from functools import partial
from typing import Any, NamedTuple, cast

import structlog

from ...application.definitions import python_effect
from ...application.effects import Effect
from ...base.errors import DuplicateGeneration, FencepostError, Outcome, StaleLeader, WrongCluster
from ...base.token import FencingToken
from ...outbox.resource import Attempt, AttemptStatus, Guarantee, QueryStatus, Resource, is_queryable
from ...resources.python.adapter import Handler, PythonEffect, PythonResource
from ...resources.python.around import AroundHook
from .steps import Ended, Stepper
from .world import CLUSTER, ClaimedEffect, NodeHandle, NotShown

RESOURCE = "contract"


class Status(StrEnum):
    """The outcome of a call."""

    DONE = "done"
    STALE = "STALE_LEADER"
    DUPLICATE = "DUPLICATE_GENERATION"
    WRONG_CLUSTER = "WRONG_CLUSTER"
    FAILED = "failed"
    RETRY = "not applied, may be retried"
    UNKNOWN = "unknown"
    ENDED = "ended"
    SILENT = "no answer"


class Reply(NamedTuple):
    status: Status
    result: Any = b""
    why: str = ""

    def __str__(self) -> str:
        return f"{self.status} ({self.why})" if self.why else f"{self.status}"


_FOUND = {QueryStatus.APPLIED: Status.DONE, QueryStatus.NOT_APPLIED: Status.FAILED, QueryStatus.UNKNOWN: Status.UNKNOWN}

_STATUSES = {
    AttemptStatus.SUCCEEDED: Status.DONE,
    AttemptStatus.FAILED: Status.FAILED,
    AttemptStatus.RETRY: Status.RETRY,
    AttemptStatus.NOT_ATTEMPTED: Status.RETRY,
    AttemptStatus.UNKNOWN: Status.UNKNOWN,
    AttemptStatus.DOUBT: Status.UNKNOWN,
}


def _drop(*_: Any) -> Any:
    raise structlog.DropEvent


_SILENCE = structlog.wrap_logger(None, processors=[_drop])
"""A logger that drops the handler's log messages, which would otherwise report the injected fault once for every line
tested.
"""


class PendingCall:
    """A call running on a node's thread."""

    def __init__(self) -> None:
        self._said: Future[Reply] = Future()
        self.settled = threading.Event()
        """Set when the call finishes, or when the node freezes during the call."""

    def end(self, reply: Reply) -> None:
        self._said.set_result(reply)
        self.settled.set()

    def wait(self, bound_s: float) -> Reply:
        try:
            return self._said.result(bound_s)
        except TimeoutError:
            return Reply(Status.SILENT, why=f"within {bound_s:g} s")


class Node:
    """Creates a handler or resource with ``make``, and opens and calls it on a dedicated thread."""

    def __init__(
        self, make: Callable[[], NodeHandle], effect: str, guarantee: Guarantee, stepper: Stepper, bound_s: float
    ) -> None:
        self.stepper = stepper
        self.is_handler = False
        self.forwards_claims = True
        """Whether claims reach the external system."""
        self.not_shown: NotShown | None = None
        """The ``NotShown`` error that the user's ``World`` raised instead of creating this node, if any."""
        self.typed: Effect[Any, Any] | None = None
        """The effect of an ``Outbox`` that this node runs, if it was given one."""
        self.cluster_id = CLUSTER
        """The cluster that runs such an effect."""
        self._make = make
        self._effect = effect
        self._guarantee = guarantee
        self._bound_s = bound_s
        self._resource: Resource | None = None
        self._jobs: queue.SimpleQueue[Callable[[asyncio.Runner], None] | None] = queue.SimpleQueue()
        self._thread = threading.Thread(target=self._live, name="contract-node", daemon=True)
        self._thread.start()

    def open(self) -> Reply:
        return self._start(self._open, threads_too=True).wait(self._bound_s)

    def claim(self, token: FencingToken, holder: str, *, threads_too: bool = False) -> Reply:
        """Pass ``threads_too`` before freezing an attempt, which may reuse a thread that the claim starts."""
        return self._start(lambda: self._used().claim(token, holder), threads_too=threads_too).wait(self._bound_s)

    def execute(self, token: FencingToken, holder: str, attempt: Attempt) -> Reply:
        return self.start(token, holder, attempt).wait(self._bound_s)

    def start(self, token: FencingToken, holder: str, attempt: Attempt) -> PendingCall:
        return self._start(lambda: self._execute(token, holder, attempt))

    def start_and_stop(self, token: FencingToken, holder: str, attempt: Attempt, stop_before: int) -> PendingCall:
        """Start an attempt and wait until it freezes before step ``stop_before``, finishes or times out."""
        self.stepper.arm(stop_before)
        return self._start(lambda: self._execute(token, holder, attempt), threads_too=True)

    def query(self, attempt: Attempt) -> Reply:
        """Ask whether the command was applied. Replies DONE, with the result, if it was, and FAILED if it was not."""
        return self._start(lambda: self._query(attempt)).wait(self._bound_s)

    def close(self) -> None:
        """Crash any frozen call and close the handler or resource. A call that hangs is left on its daemon thread."""
        self.stepper.wake(Ended)
        self._start(self._close).wait(self._bound_s)
        self._jobs.put(None)
        self._thread.join(self._bound_s)

    # -- on the thread -------------------------------------------------------------------------------

    def _live(self) -> None:
        sys.settrace(self.stepper.trace)
        with asyncio.Runner() as runner:
            runner.get_loop().set_exception_handler(partial(_log_unless_injected, self.stepper))
            while (job := self._jobs.get()) is not None:
                job(runner)

    def _start(self, work: Callable[[], Coroutine[Any, Any, Any]], *, threads_too: bool = False) -> PendingCall:
        call = PendingCall()

        def job(runner: asyncio.Runner) -> None:
            call.end(_run_call(runner, work))

        if not threads_too:
            self._jobs.put(job)
            return call
        # Also trace the threads that the handler starts. The trace hook is process-wide, so it is installed only until
        # the call finishes or freezes. No other node runs meanwhile.
        before = threading.gettrace()
        threading.settrace(self.stepper.trace)
        try:
            self.stepper.halted = call.settled
            self._jobs.put(job)
            call.settled.wait(self._bound_s)
        finally:
            threading.settrace(before)
        return call

    async def _open(self) -> None:
        try:
            handle, around = self._as_defined(self._make())
        except NotShown as error:
            self.not_shown = error
            return
        self.is_handler = not hasattr(handle, "execute")
        resource = cast("Resource", handle)
        if self.is_handler:
            claimed = handle if isinstance(handle, ClaimedEffect) else None
            self.forwards_claims = claimed is not None
            handler = cast("PythonEffect | Handler", handle if claimed is None else claimed.effect)
            effect = handler if isinstance(handler, PythonEffect) else PythonEffect(handler, int(self._bound_s * 1e9))
            forwards = claimed is not None and self._guarantee is Guarantee.FENCED
            resource = PythonResource(
                RESOURCE,
                {self._effect: effect},
                guarantee=self._guarantee,
                cluster_id="" if claimed is None else claimed.cluster_id,
                allow_duplicates=True,
                horizon_ns=0,
                claim=claimed.claim if claimed is not None and forwards else "",
                around=around,
                log=_SILENCE,
            )
            # A node heeds only a fenced handler's refusals. We need those of any, to find a stronger guarantee.
            resource._runner._guarantee = Guarantee.FENCED
        self._resource = resource
        await resource.open()

    def _as_defined(self, handle: NodeHandle) -> tuple[NodeHandle, Sequence[AroundHook]]:
        """Replace an effect of an ``Outbox`` by what its node would run. Also returns the hooks around a handler."""
        effect = handle.effect if isinstance(handle, ClaimedEffect) else handle
        if not isinstance(effect, Effect):
            return handle, ()
        if (outbox := effect._outbox) is None or not effect.is_handler:
            raise NotShown(f"{effect} has no handler; let node() return its resource")
        self.typed, self._effect = effect, effect.name
        if effect.resource in outbox._connects:
            return outbox._attached[effect.resource].make(self.cluster_id), ()
        handler = python_effect(effect, threads=True)
        if isinstance(handle, ClaimedEffect):
            return replace(handle, effect=handler), outbox._around
        claim = outbox._claims.get(effect.resource)
        return ClaimedEffect(handler, claim, self.cluster_id) if claim else handler, outbox._around

    async def _close(self) -> None:
        if self._resource is not None:
            await self._resource.close()

    def _used(self) -> Resource:
        if self._resource is None:
            raise AssertionError("the node is not open")
        return self._resource

    async def _execute(self, token: FencingToken, holder: str, attempt: Attempt) -> Reply:
        (outcome,) = await self._used().execute(token, holder, [attempt])
        return Reply(_STATUSES[outcome.status], outcome.result, outcome.error)

    async def _query(self, attempt: Attempt) -> Reply:
        resource = self._used()
        if not is_queryable(resource):
            return Reply(Status.UNKNOWN, why="it has no query")
        answer = await resource.query(attempt)
        return Reply(_FOUND[answer.found], answer.result)


def _log_unless_injected(stepper: Stepper, loop: asyncio.AbstractEventLoop, context: dict[str, Any]) -> None:
    """Log an event loop's error unless it comes from an injected crash. Such a crash can hit one of the loop's
    callbacks, or abandon a future that fails later. Neither is a bug in the code under test.
    """
    if not isinstance(context.get("exception"), Ended) and not (stepper.crashed and "future" in context):
        loop.default_exception_handler(context)


def _release(error: BaseException) -> None:
    """Release the connections and locks held by the traceback's frames, as a crash would. This needs a garbage
    collection, because reference counting alone does not free sqlite3 connections.
    """
    with warnings.catch_warnings():
        warnings.simplefilter("ignore", ResourceWarning)
        traceback.clear_frames(error.__traceback__)
        error.__traceback__ = None
        gc.collect()


_REFUSALS: dict[type[FencepostError], Status] = {
    StaleLeader: Status.STALE,
    DuplicateGeneration: Status.DUPLICATE,
    WrongCluster: Status.WRONG_CLUSTER,
}


def _run_call(runner: asyncio.Runner, work: Callable[[], Coroutine[Any, Any, Any]]) -> Reply:
    try:
        found = runner.run(work())
    except Ended as error:
        _release(error)
        return Reply(Status.ENDED)
    except FencepostError as error:
        for kind, status in _REFUSALS.items():
            if isinstance(error, kind):
                return Reply(status, why=error.message)
        status = Status.UNKNOWN if error.outcome is Outcome.UNKNOWN else Status.RETRY
        return Reply(status, why=error.message)
    except Exception as error:
        text = f"{type(error).__name__}: {error}"
        traceback.clear_frames(error.__traceback__)
        return Reply(Status.UNKNOWN, why=text)
    return found if isinstance(found, Reply) else Reply(Status.DONE, found)
