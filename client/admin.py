"""The methods of :class:`~.api.Client` that use the admin API.

Definitions that a submission does not need are imported on first use, which keeps short programs quick to start.
"""

import asyncio
import os
import time
from collections.abc import Iterable
from contextlib import suppress
from datetime import datetime, timedelta
from functools import cached_property
from typing import IO, Any, overload
from uuid import UUID

from ..api.commands import (
    CancelCommand,
    CommandDecision,
    CommandDetail,
    CommandRequest,
    DiscardCommand,
    GetCommand,
    ListCommands,
    RedriveCommand,
    ResolveCommand,
    RetryCommand,
)
from ..api.method import TIMEOUT_MAX_S, Request, Timed, to_wire
from ..base.backoff import backoff
from ..base.errors import FencepostError, NoEndpoint, NoLeader, OutcomeUnknown
from ..base.times import Duration, moment_ns, seconds
from ..base.values import suggested
from ..outbox.requests import Wait
from ..outbox.state.command_state import CommandState
from .calls import RetryingCall, call_each
from .command import WaitName, id_text, wait_of
from .listing import Listing
from .loops import Engines
from .requests import no_endpoint
from .search import PROBE
lazy from ..api.hold import RELEASE_TIMEOUT_S, ReleaseCluster, Released
lazy from ..api.members import AddMember, ListMembers, Member, Membership, PromoteMember, RemoveMember
lazy from ..api.proposals.codec import Codec
lazy from ..api.records import is_stale
lazy from ..api.reload import Reloaded, ReloadNode
lazy from ..api.resources import PauseResource, ResumeResource
lazy from ..api.status import GetStatus, Status
lazy from ..outbox.status import Paused
lazy from .backup import Backup, save_from_cluster
lazy from .log.client import LogClient
lazy from .log.sending import Sender

_UNDER_WAY = (CommandState.COMMITTED, CommandState.DISPATCHED, CommandState.RETRY_WAIT)
_POLL_MIN_S, _POLL_MAX_S = 0.01, 0.25


class AdminClient:
    _engines: Engines
    _timeout_s: float
    _unreachable_s: float | None

    def _limit_s(self, timeout_s: Duration | None) -> float:
        return self._timeout_s if timeout_s is None else seconds(timeout_s)

    async def identity(self, *, timeout_s: Duration | None = None) -> tuple[str, int]:
        """The cluster's id and incarnation, which any client may ask for.

        Keep them with whatever you store about the cluster, such as a log index. After a restore or forced recovery
        the incarnation is higher, and the log may lack commands that had finished. Raises :class:`NoLeader` or
        :class:`NoEndpoint`.
        """
        engine, now = self._engines.current(), asyncio.get_running_loop().time
        deadline = now() + self._limit_s(timeout_s)
        while True:
            try:
                await RetryingCall(engine, "status", PROBE, deadline - now()).to_leader()
                return engine.cluster_id, engine.incarnation
            except NoEndpoint:  # Like a submission, wait for a cluster that is restarting.
                if deadline - now() < 3 * _POLL_MAX_S:
                    raise
            except NoLeader:  # The time can also end during a try at an endpoint that is down.
                if not engine.endpoints.any_up:
                    raise no_endpoint("in time", engine.endpoints, consequence="") from None
                raise
            await asyncio.sleep(_POLL_MAX_S)

    async def get(
        self, operation_id: str | UUID, *, wait: Wait | WaitName | bool = False, timeout_s: Duration | None = None
    ) -> CommandDetail:
        """A command's current state, with its history. With ``wait`` (True or ``Wait.DONE``), return only once it has
        ended or is in doubt.

        Raises :class:`NotFound`, :class:`NoLeader` or :class:`NoEndpoint`, and :class:`OutcomeUnknown` if the
        command is still under way at the timeout.
        """
        query, limit_s, polls = GetCommand(id_text(operation_id)), self._limit_s(timeout_s), 0
        deadline = asyncio.get_running_loop().time() + limit_s
        command = await self.ask(query, timeout_s=limit_s)
        if not wait or wait_of(wait) is not Wait.DONE:
            return command
        with suppress(TimeoutError):
            async with asyncio.timeout_at(deadline):
                while command.state in _UNDER_WAY:
                    await asyncio.sleep(backoff(_POLL_MIN_S, _POLL_MAX_S, polls))
                    command, polls = await self.ask(query, timeout_s=limit_s), polls + 1
                return command
        raise OutcomeUnknown(
            f"operation {query.id} has not ended within {limit_s:g} s; it was last seen as {command.state}",
            next_step=suggested("command show", query.id),
        )

    def commands(
        self,
        *,
        state: CommandState | str | Iterable[CommandState | str] | None = None,
        resource: str | None = None,
        effect: str | None = None,
        lane: str | None = None,
        prefix: str | None = None,
        search: str | None = None,
        error: str | None = None,
        since: datetime | timedelta | None = None,
        until: datetime | timedelta | None = None,
        newest_first: bool = False,
        limit: int | None = None,
        timeout_s: Duration | None = None,
    ) -> Listing:
        """Iterate over the commands that pass all the given filters, in log order: ``async for command in ...``.

        ``prefix`` is the start of the id, ``search`` a part of it, and ``error`` a part of the error in any letter
        case. ``since`` and ``until`` limit the time of submission; a ``timedelta`` means that long ago. ``timeout_s``
        applies to each page. Raises :class:`CommandInvalid`, :class:`NoLeader` or :class:`NoEndpoint`.
        """
        now_ns = time.time_ns()
        since_ns, until_ns = (moment_ns(-abs(t) if isinstance(t, timedelta) else t, now_ns) for t in (since, until))
        given = {"resource": resource, "effect": effect, "lane": lane, "search": search, "error": error}
        query = ListCommands.parse(
            given
            | {"state": state if isinstance(state, str) else None, "order": "newest" if newest_first else "oldest"}
            | {"states": () if isinstance(state, str) else list(state or ())}
            | {"prefix": prefix, "since_ns": since_ns, "until_ns": until_ns or None}
        )
        return Listing(self, query, limit, timeout_s)

    async def status(self, *, endpoint: str | None = None, timeout_s: Duration | None = None) -> Status:
        """The status of the leader, or of the node at ``endpoint``, which needs no leader.

        Raises :class:`NoLeader` or :class:`NoEndpoint`.
        """
        return await self.ask(GetStatus(), endpoint=endpoint, timeout_s=timeout_s)

    async def reload(self, endpoint: str, *, dry_run: bool = False, timeout_s: Duration | None = None) -> Reloaded:
        """Make the node at ``endpoint`` read its configuration again, and return what changed.

        Raises :class:`ConfigurationError` if its file is invalid, which changes nothing, or :class:`NoEndpoint`.
        """
        return await self.ask(ReloadNode(dry_run), endpoint=endpoint, timeout_s=timeout_s)

    async def pause(self, resource: str, *, note: str = "", timeout_s: Duration | None = None) -> Paused:
        """Start no more attempts at a resource until :meth:`resume`, on any leader. Submissions are still accepted.

        The reply names the attempts that had already started, and warns of deadlines and retry horizons, which keep
        running. It is safe to repeat. Raises :class:`NotFound`, :class:`NoLeader`, :class:`NoEndpoint` or
        :class:`OutcomeUnknown`.
        """
        return await self.ask(PauseResource(resource, note), timeout_s=timeout_s)

    async def resume(self, resource: str, *, note: str = "", timeout_s: Duration | None = None) -> Paused:
        """End the pause of a resource. Raises what :meth:`pause` does."""
        return await self.ask(ResumeResource(resource, note), timeout_s=timeout_s)

    async def release_cluster(
        self, *, dry_run: bool = False, unchecked: Iterable[str] = (), timeout_s: Duration | None = None
    ) -> Released:
        """End the hold that follows a restore or forced recovery, as ``fencepost cluster release`` does.

        Call it on an operator's word, and never at each start: the cluster then executes the commands that were
        cancelled after its backup. A ``dry_run`` changes nothing, and lists the commands that would start. It is safe
        to repeat. Raises :class:`WrongState` if the cluster was never held, if another cluster is at work on a source,
        or if a source cannot be checked and is not in ``unchecked``. Also raises :class:`NoLeader`,
        :class:`NoEndpoint` or :class:`OutcomeUnknown`.
        """
        names = (unchecked,) if isinstance(unchecked, str) else tuple(unchecked)
        limit_s = max(self._timeout_s, RELEASE_TIMEOUT_S) if timeout_s is None else timeout_s
        return await self.ask(ReleaseCluster(dry_run, unchecked=names), timeout_s=limit_s)

    async def members(self, *, timeout_s: Duration | None = None) -> list[Member]:
        """The voters and learners, as the leader sees them. Raises :class:`NoLeader` or :class:`NoEndpoint`."""
        return (await self.ask(ListMembers(), timeout_s=timeout_s)).members

    async def add_member(
        self, node: str, address: str, *, learner: bool = False, timeout_s: Duration | None = None
    ) -> Membership:
        """Add the node that waits at the peer address ``address``, and return the new membership. It joins as a
        learner, and unless ``learner`` is set, becomes a voter once it has caught up.

        Raises :class:`ChangeRefused`, :class:`NotCaughtUp` (it stays a learner), :class:`NoLeader` or
        :class:`NoEndpoint` (nothing was done), or :class:`OutcomeUnknown`.
        """
        return (await self.ask(AddMember(node, address, learner), timeout_s=timeout_s)).configuration

    async def promote_member(self, node: str, *, timeout_s: Duration | None = None) -> Membership:
        """Make a learner a voter once it has caught up. Returns and raises what :meth:`add_member` does."""
        return (await self.ask(PromoteMember(node), timeout_s=timeout_s)).configuration

    async def remove_member(self, node: str, *, timeout_s: Duration | None = None) -> Membership:
        """Remove a member. Its id cannot be used again. Returns and raises what :meth:`add_member` does."""
        return (await self.ask(RemoveMember(node), timeout_s=timeout_s)).configuration

    async def cancel(
        self, operation_id: str | UUID, *, note: str = "", timeout_s: Duration | None = None
    ) -> CommandDecision:
        """Cancel a command. If ``definite`` in the answer is false, an attempt may be running, and the command is
        cancelled only if that attempt turns out not to have been applied.

        Raises :class:`NotFound`, :class:`WrongState` (it has ended, or is in doubt), :class:`Busy` (try again; for
        example, the command has no log index yet), :class:`NoLeader` or :class:`NoEndpoint` (nothing was done),
        :class:`OutcomeUnknown`. A command that could run again keeps the request despite :class:`WrongState`.
        """
        return await self._decide(CancelCommand(id_text(operation_id), note), timeout_s)

    async def retry(
        self, operation_id: str | UUID, *, note: str = "", timeout_s: Duration | None = None
    ) -> CommandDecision:
        """Skip the backoff of a command and of its resource.

        If there was no backoff to skip, the reply's ``did`` field is ``unchanged``. A pause, the rate limit and the
        order of the command's lane still apply. Raises what :meth:`cancel` does.
        """
        return await self._decide(RetryCommand(id_text(operation_id), note), timeout_s)

    async def redrive(
        self, operation_id: str | UUID, *, note: str = "", not_applied: bool = False, timeout_s: Duration | None = None
    ) -> CommandDecision:
        """Retry a dead letter or a failed command under its id. If its lane has gone on, it goes to the end.

        ``not_applied`` asserts that no earlier attempt took effect. If the resource reports that a dead letter was
        applied after all, the reply's ``did`` field is ``resolved``. Raises what :meth:`cancel` does.
        """
        return await self._decide(RedriveCommand(id_text(operation_id), note, not_applied), timeout_s)

    async def resolve(
        self, operation_id: str | UUID, outcome: str, *, note: str, result: str = "", timeout_s: Duration | None = None
    ) -> CommandDecision:
        """Record the outcome (``done`` or ``failed``) of a command in doubt.

        ``note`` says who checked and where; ``result`` is JSON. A dead letter can also be resolved as ``done``. Raises
        what :meth:`cancel` does.
        """
        return await self._decide(
            ResolveCommand(id_text(operation_id), note, finding=outcome, result=result), timeout_s
        )

    async def discard(
        self, operation_id: str | UUID, *, note: str = "", timeout_s: Duration | None = None
    ) -> CommandDecision:
        """Discard a dead letter permanently. Raises what :meth:`cancel` does."""
        return await self._decide(DiscardCommand(id_text(operation_id), note), timeout_s)

    async def _decide(self, request: CommandRequest, timeout_s: Duration | None) -> CommandDecision:
        body: CommandDecision = to_wire(await self.ask(request, timeout_s=timeout_s))
        return body

    @overload
    def log(self) -> LogClient[bytes]: ...

    @overload
    def log[T](self, record_type: type[T]) -> LogClient[T]: ...

    @overload
    def log[T](self, *, codec: Codec[T]) -> LogClient[T]: ...

    @overload
    def log(self, record_type: Any = ..., *, codec: Codec[Any] | None = ...) -> LogClient[Any]: ...

    def log(self, record_type: Any = bytes, *, codec: Codec[Any] | None = None) -> LogClient[Any]:
        """The records of a cluster whose state machine is a :class:`Log`. Give the type or codec that its nodes have.

        Reading needs the role ``read``, appending and saving cursors ``submit``, and truncating ``operate``.
        """
        return LogClient(self._log_sender, record_type, codec)

    @cached_property
    def _log_sender(self) -> Sender:
        return Sender(self._ask_of_log, self._timeout_s, unreachable_s=self._unreachable_s)

    async def _ask_of_log[R](self, request: Timed[R], timeout_s: float) -> R:
        try:
            return await self.ask(request, leader=not is_stale(request), timeout_s=timeout_s)
        except NoLeader:
            # If no endpoint is up, report that instead. The last try may have timed out before it dialled them all.
            if (endpoints := self._engines.current().endpoints).any_up:
                raise
            raise no_endpoint(f"for {request.method.name}", endpoints) from None

    async def ask[R](
        self,
        request: Request[R],
        *,
        endpoint: str | None = None,
        leader: bool = True,
        timeout_s: Duration | None = None,
    ) -> R:
        """Send a request of ``fencepost.api`` and return its typed reply.

        The request goes to ``endpoint`` if given, and otherwise to the leader. With ``leader=False``, any node may
        answer. Raises what :meth:`call` does.
        """
        limit_s, rule = self._limit_s(timeout_s), request.rule()
        parameters = to_wire(request)
        if isinstance(request, Timed) and not request.timeout_s:
            # Give the node a shorter timeout than the client's, so that the node's explanation of a timeout arrives in
            # time.
            parameters["timeout_s"] = min(0.9 * limit_s, TIMEOUT_MAX_S)
        call = RetryingCall(self._engines.current(), rule.name, parameters, limit_s, rule.idempotent, rule.writes)
        return request.parse_reply(await call.send(endpoint, leader))

    async def ask_all[R](
        self, request: Request[R], *, timeout_s: Duration | None = None, discover: bool = False
    ) -> dict[str, R | FencepostError]:
        """As :meth:`call_all`, with a typed request and typed replies."""
        bodies = await self.call_all(request.method.name, to_wire(request), timeout_s=timeout_s, discover=discover)
        for address, body in bodies.items():
            try:
                bodies[address] = body if isinstance(body, FencepostError) else request.parse_reply(body)
            except FencepostError as error:
                bodies[address] = error
        return bodies

    async def backup(
        self,
        path: str | os.PathLike[str] | IO[bytes],
        *,
        overwrite: bool = False,
        endpoint: str | None = None,
        timeout_s: Duration | None = None,
    ) -> Backup:
        """Save the cluster's state, as ``fencepost snapshot save`` does, to a path or an open binary file.

        The backup holds everything that was acknowledged before the call. It comes from the leader, or from the node
        at ``endpoint``. A file appears only once it is complete. ``timeout_s`` applies to each mebibyte.

        Raises :class:`StorageError` if it cannot be written, or with the code SNAPSHOT_EXISTS if the file exists and
        ``overwrite`` is not set; also :class:`NoLeader`, :class:`NoEndpoint` or :class:`Busy`.
        """
        limit_s = self._limit_s(timeout_s)
        return await save_from_cluster(self._engines.current(), endpoint, path, overwrite, limit_s)

    async def call(
        self,
        method: str,
        parameters: dict[str, Any],
        *,
        endpoint: str | None = None,
        leader: bool = False,
        timeout_s: Duration | None = None,
        idempotent: bool = True,
    ) -> Any:
        """Call a method of the admin API (docs/reference/api.md) and return the reply as it was sent:
        on ``endpoint`` if given, on the leader if ``leader``, otherwise on the
        first node that answers.

        Raises the node's error, :class:`NoEndpoint` or :class:`NoLeader`. A call that is not ``idempotent`` raises
        :class:`OutcomeUnknown` if it was sent and not answered.
        """
        limit_s = self._limit_s(timeout_s)
        call = RetryingCall(self._engines.current(), method, parameters, limit_s, idempotent, writes=not idempotent)
        return await call.send(endpoint, leader)

    async def call_all(
        self, method: str, parameters: dict[str, Any], *, timeout_s: Duration | None = None, discover: bool = False
    ) -> dict[str, Any | FencepostError]:
        """Call ``method`` on all configured endpoints concurrently. Returns each reply or error by address.

        With ``discover``, the replies of the other cluster members are included.
        """
        limit_s = self._limit_s(timeout_s)
        return await call_each(self._engines.current(), method, parameters, limit_s, discover)
