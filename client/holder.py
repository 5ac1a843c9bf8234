"""The holder's side of ``async with client.lead(scope) as leader``."""

import asyncio
from collections.abc import Callable
from contextlib import nullcontext
from typing import Any

from ..api.leases import SaveCheckpoint
from ..base.errors import CommandInvalid, FencepostError, LeaseLost, NoLeader, Outcome, ScopeHeld
from ..base.values import suggested
from ..leases.state.protocol import CHECKPOINT_BYTES_MAX
from ..leases.state.token import ScopeToken
from ..transport.backoff import Backoff
from .lease import DRIFT, Lease, LeaseOptions, LeaseState
from .session import ATTEMPT_S, Session, next_timeout_s


class LeaseView:
    """The read-only view of a lease that :class:`Leader` and :class:`SyncLeader` share. Thread-safe."""

    def __init__(self, session: Session, lease: Lease) -> None:
        self._session = session
        self._lease = lease
        self.scope = lease.options.scope
        self.margin_s = lease.options.margin_s
        self.cluster_id = session.channel.cluster_id

    def __repr__(self) -> str:
        return f"<{type(self).__name__} of {self.scope!r}, token {self.token}, {self.state}>"

    @property
    def token(self) -> ScopeToken:
        """The lease's fencing token. Pass the token to a guard with every write.

        Checking ``state`` is not enough, because the process can pause between the check and the write.
        """
        incarnation, index = self._lease.token.split(".")
        return ScopeToken(self.cluster_id, self.scope, int(incarnation), int(index))

    @property
    def checkpoint(self) -> bytes:
        """The checkpoint that this holder or an earlier holder saved last. Empty if there is none."""
        return self._lease.checkpoint

    @property
    def state(self) -> LeaseState:
        """The state of the lease at this moment, by the local clock."""
        return self._lease.state(self._session.now_ns())

    @property
    def remaining_s(self) -> float:
        """Seconds until the lease is lost, unless it is renewed."""
        return 0.0 if self._lease.lost else max(self._lease.deadline_ns - self._session.now_ns(), 0) / 1e9

    @property
    def expires_in_s(self) -> float:
        """Seconds until another process may acquire the scope.

        Once the lease is lost, this is the time left to stop.
        """
        elapsed_s = (self._session.now_ns() - self._lease.renewed_ns) / 1e9
        return max(self._lease.options.ttl_ms / 1000 * (1 - DRIFT) - elapsed_s, 0.0)

    def _loss(self) -> LeaseLost:
        return LeaseLost(
            f"scope {self.scope!r} with token {self.token} was lost: {self._lease.lost}",
            next_step=suggested("scope show", self.scope),
        )


class Leader(LeaseView):
    """One acquisition of a scope. Await its methods on the event loop that acquired it."""

    _saves = 0
    _saved = 0

    async def ready(self) -> None:
        """Call before each piece of work. Waits while the lease's renewal is overdue. Raises :class:`LeaseLost`."""
        await asyncio.sleep(0)  # Lets renewals run even if the caller awaits nothing else.
        while (state := self.state) is LeaseState.JEOPARDY:
            await self._lease.changed()
        if state is LeaseState.LOST:
            raise self._loss()

    async def save(self, checkpoint: bytes) -> None:
        """Store up to 4 KiB for later holders of the scope. The checkpoint is kept until ``b""`` is saved.

        If the lease is already lost, the save is tried once, and succeeds only if the scope has not yet passed to
        another holder. Raises :class:`LeaseLost` (the checkpoint may still have been stored), :class:`CommandInvalid`
        or :class:`TooLarge` (the cluster holds too many checkpoints).
        """
        given: object = checkpoint
        if not isinstance(given, bytes) or len(given) > CHECKPOINT_BYTES_MAX:
            raise CommandInvalid(f"a checkpoint is a bytes object of at most {CHECKPOINT_BYTES_MAX} bytes")
        lease, backoff = self._lease, Backoff(self._session.randomness)
        self._saves = sequence = self._saves + 1
        request = SaveCheckpoint(self._session.secret, lease.number, lease.token, sequence, checkpoint)
        timeout_s = ATTEMPT_S
        while True:
            try:
                await self._ask_while_held(request, timeout_s)
                break
            except FencepostError as error:
                if isinstance(error, LeaseLost):
                    lease.lost = lease.lost or "its lease has expired"
                if self.state is LeaseState.LOST:
                    raise self._loss() from error
                if error.outcome is Outcome.REFUSED:
                    raise
                timeout_s = next_timeout_s(timeout_s, error)
            await asyncio.sleep(backoff.next_s())
        if sequence > self._saved:
            self._saved, lease.checkpoint = sequence, checkpoint

    async def _ask_while_held(self, request: SaveCheckpoint, timeout_s: float) -> None:
        """An attempt may outlast many renewals, but must not keep the holder from noticing that its lease is lost."""
        asking = asyncio.create_task(self._session.ask(request, timeout_s))
        try:
            while not (await asyncio.wait([asking], timeout=ATTEMPT_S))[0]:
                if self.state is LeaseState.LOST:
                    raise self._loss()
            asking.result()
        finally:
            asking.cancel()


class Campaign:
    """The context manager that ``lead`` returns.

    It waits for the scope, cancels the ``async with`` body if the lease is lost, and releases the scope afterwards.
    """

    def __init__(self, session: Callable[[], Session], options: LeaseOptions, answer_timeout_s: float) -> None:
        """If ``options.timeout_s`` is 0 (do not queue), ``answer_timeout_s`` limits the wait for the leader's reply."""
        self._session = session
        self._options = options
        self._timeout_s = answer_timeout_s if options.timeout_s == 0 else options.timeout_s
        self._task: asyncio.Task[Any] | None = None

    async def acquire(self, owner: object = None) -> Leader:
        session, options = self._session(), self._options
        lease = session.request(options, owner)
        try:
            async with nullcontext() if self._timeout_s is None else asyncio.timeout(self._timeout_s):
                while True:
                    if not lease.token and not lease.lost:
                        await lease.changed()
                    if lease.refusal is not None:
                        raise lease.refusal
                    if lease.token and lease.state(session.now_ns()) is not LeaseState.LOST:
                        return Leader(session, lease)
                    if options.timeout_s == 0 and not lease.queued:
                        raise self._held()
                    await session.release(lease)  # The lease expired before it was used, so queue again.
                    lease = session.request(options, owner)
        except BaseException as error:
            failure = session.failure
            await session.release(lease)
            if not isinstance(error, TimeoutError):
                raise
            if lease.queued and failure is None:
                raise self._held() from None
            if failure is not None and failure.outcome is Outcome.RETRY:
                raise failure from None
            raise NoLeader(f"no leader answered within {self._timeout_s:g} s", next_step="fencepost status") from None

    def _held(self) -> ScopeHeld:
        scope = self._options.scope
        return ScopeHeld(f"scope {scope!r} has another holder", next_step=suggested("scope show", scope))

    async def __aenter__(self) -> Leader:
        if self._task is not None:
            raise RuntimeError("call lead() once for each async with")
        task = self._task = asyncio.current_task()
        assert task is not None
        self._leader = await self.acquire(task)
        self._cancelling, self._cancelled = task.cancelling(), False
        self._leader._lease.on_lost = self._cancel_body
        return self._leader

    def _cancel_body(self) -> None:
        assert self._task is not None
        # The body may itself have closed the client, and must not cancel itself.
        if self._task is not asyncio.current_task():
            self._cancelled = self._task.cancel()

    async def __aexit__(self, kind: type[BaseException] | None, error: BaseException | None, _: object) -> None:
        assert self._task is not None
        leader = self._leader
        leader._lease.on_lost = None
        lost = leader.state is LeaseState.LOST
        cancelled_by_loss = self._cancelled and self._task.uncancel() <= self._cancelling
        await leader._session.release(leader._lease)
        if lost and (kind is None or (kind is asyncio.CancelledError and cancelled_by_loss)):
            raise leader._loss() from error
