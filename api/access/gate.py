"""The one point at which callers are authenticated and authorized, for the client port and HTTP alike."""

import hmac
from collections import Counter, defaultdict
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any

from ...base.errors import CommandInvalid, FencepostError, NotLeader
from ...base.principal import (
    ANONYMOUS,
    PEER,
    SCOPE,
    SUBMIT,
    Certificate,
    PermissionDenied,
    Principal,
    Unauthenticated,
    parse_serial,
    token_hash,
    token_name,
)
from ...base.units import SECOND
from ...leases.state.machine import CoordinationMachine
from ...outbox.requests import Answer, AnswerStatus, Connection, ProposeRequest, SubmitRequest
from ...outbox.state.codec import Command
from ...raft.core.entry import EntryKind
from ...raft.core.events import Role
from ...raft.node.apply.cluster import CreateToken, RevokeCertificate, RevokeToken, decode_change
from ...raft.node.loop import RaftLoop
from ...raft.node.observers import LoopObserver
from ..method import Method, Request, View
from ..router import CallRouter
from ..service import NodeService
from .audit import Audit


class Gate(LoopObserver):
    """Checks credentials against the replicated access state. Used on the node's loop."""

    def __init__(
        self,
        loop: RaftLoop,
        service: NodeService,
        router: CallRouter,
        leases: CoordinationMachine,
        proposal_right: str,
        on_change: Callable[[], None] | None,
    ) -> None:
        self.loop = loop
        self.service = service
        self.router = router
        self.leases = leases
        self.proposal_right = proposal_right
        self.audit = Audit(loop.event_loop)
        self.refusals: Counter[str] = Counter({Unauthenticated.code: 0, PermissionDenied.code: 0})
        self._on_change = on_change
        """Called after the access state has changed."""
        self._cluster = loop.applier.cluster
        self._changes = self._cluster.changes
        self._watched: dict[object, tuple[Principal, Callable[[], None]]] = {}
        self._stale_after = max(SECOND, 3 * loop.raft.options.heartbeat_interval)
        self._current_until = 0
        self._awaited = (0, 0)
        """A pair (index, time). Once the index is applied, this node's state counts as current until the time."""

    def authenticate(
        self, certificate: Certificate | None = None, token: str = "", on_behalf_of: Certificate | None = None
    ) -> Principal:
        """Identify the caller from its token or, without a token, from its verified certificate.

        A caller with neither is ``ANONYMOUS``, and the port decides whether to admit it. Only a peer may act
        ``on_behalf_of`` another caller.

        Raises :class:`Unauthenticated`, or :class:`NotLeader` if this node may not have heard of the token yet.
        """
        principal = ANONYMOUS if certificate is None else self._certified(certificate)
        if on_behalf_of is not None:
            if PEER not in principal.roles:
                raise self._unauthenticated(f"acting for another caller needs the right {PEER!r}")
            principal = self._certified(on_behalf_of)._replace(via=principal.key)
        if not token:
            return principal
        name, digest = token_name(token), token_hash(token)
        stored = self._cluster.state.tokens.get(name)
        if hmac.compare_digest(digest, stored.sha256 if stored else "-" * len(digest)) and stored:
            return Principal("token", name, stored.roles, digest)
        self.require_current()
        raise self._unauthenticated("the token is unknown or was revoked")

    def _certified(self, certificate: Certificate) -> Principal:
        principal = Principal("certificate", certificate.name, certificate.roles, parse_serial(certificate.serial))
        self.require_valid(principal)
        return principal

    def _unauthenticated(self, message: str) -> Unauthenticated:
        self.refusals[Unauthenticated.code] += 1
        return Unauthenticated(message, next_step="ask an operator for a new token or certificate")

    def handler(self, principal: Principal, remote: str = "") -> Authorized:
        """The ``ports.RequestHandler`` for a caller at ``remote`` (host:port). It is cheap and needs no closing."""
        return Authorized(self, principal, remote)

    def watch(self, principal: Principal, revoked: Callable[[], None]) -> Callable[[], object]:
        """Call ``revoked`` if the principal's credential is revoked. Returns a function that cancels the watch."""
        key = object()
        self._watched[key] = (principal, revoked)
        return lambda: self._watched.pop(key, None)

    def is_revoked(self, serial: str) -> bool:
        return parse_serial(serial) in self._cluster.state.revoked

    def _has_lapsed(self, principal: Principal) -> bool:
        state = self._cluster.state
        if principal.kind != "token":
            return principal.key in state.revoked or principal.via in state.revoked
        stored = state.tokens.get(principal.name)
        return stored is None or (stored.sha256, stored.roles) != (principal.key, principal.roles)

    def require_valid(self, principal: Principal) -> None:
        if self._has_lapsed(principal):
            raise self._unauthenticated(f"{principal} was revoked")

    def is_current(self) -> bool:
        """Whether this node has applied everything that was committed a second ago."""
        now = self.loop.now()
        if now >= self._current_until:
            self._advance(now)
        return now < self._current_until

    def require_current(self) -> None:
        """Raise :class:`NotLeader` if this node may not know of a credential that was revoked over a second ago."""
        if not self.is_current():
            raise NotLeader(
                f"node {self.loop.raft.node_id} is behind or has no leader, so it cannot check credentials",
                next_step="fencepost status",
            )

    def leads_unrevoked(self) -> bool:
        """Whether this node leads, and none of the entries that it has yet to apply changes a credential."""
        log, first = self.loop.raft.log, self.loop.applier.last_applied + 1
        if not self.loop.holds_lease() or first < log.window_start:
            return False
        changes = (decode_change(each) for each in log.slice(first, log.last_index) if each.kind == EntryKind.CLUSTER)
        return not any(isinstance(each, CreateToken | RevokeToken | RevokeCertificate) for each in changes)

    def _advance(self, now: int) -> None:
        """Extend the time until which this node's state counts as current.

        A busy follower may never catch up with the moving commit index. So the follower records one commit index as its
        goal, and records the next goal only after it has applied that index.
        """
        raft, applied = self.loop.raft, self.loop.applier.last_applied
        if applied >= self._awaited[0]:
            self._current_until = self._awaited[1]
        if raft.role is Role.LEADER:
            index, heard_at = raft.term_start_index - 1, min(raft.quorum_contact, now)
        elif raft.leader:
            index, heard_at = raft.told_commit_index, raft.last_leader_contact
        else:
            return
        index, until = max(index, raft.commit_index), heard_at + self._stale_after
        if applied >= min(index, self._awaited[0]):
            self._awaited = (index, until)
        if applied >= index:
            self._current_until = until

    def before_turn_ends(self, now: int) -> None:
        if now >= self._current_until - self._stale_after * 3 // 4:
            self._advance(now)
        if self._changes != self._cluster.changes:
            self._changes = self._cluster.changes
            if self._on_change is not None:
                self.loop.soon(self._on_change)
            for key, (principal, revoked) in list(self._watched.items()):
                if self._has_lapsed(principal):
                    del self._watched[key]
                    self.loop.event_loop.call_soon(revoked)

    def stopped(self) -> None:
        self.audit.flush()


class Authorized:
    """A ``ports.RequestHandler`` for one caller that forwards only the requests which the caller may make."""

    def __init__(self, gate: Gate, principal: Principal, remote: str) -> None:
        self._gate = gate
        self._service = gate.service
        self._principal = principal
        self._anonymous = principal.kind == ANONYMOUS.kind
        self._caller = (principal, remote.rpartition(":")[0] or remote)

    def submit(self, connection: Connection, requests: list[SubmitRequest]) -> None:
        if self._anonymous:
            self._service.submit(connection, requests)
        elif self._admits(connection, requests):
            self._service.submit(connection, requests, self._submission_check())

    def _submission_check(self) -> Callable[[Command], None]:
        """Return a function that authorizes each command of a frame.

        A caller cannot use a replay to read a result from another resource. A replay must match the original command,
        so it names the same resource and needs the same right.
        """
        audited: defaultdict[str, list[str]] | None = None
        allowed: set[str] = set()

        def authorize(command: Command) -> None:
            nonlocal audited
            resource = command.resource
            if resource not in allowed:
                if not self._principal.may(SUBMIT, resource):
                    raise self._denied("submit", f"{SUBMIT}:{resource}")
                allowed.add(resource)
                # Fetch the audit's lists of ids only now. Lists fetched earlier might have been flushed and discarded
                # while the frame was queued.
                audited = self._gate.audit.submissions(self._caller) if self._leads() else None
            if audited is not None:
                audited[resource].append(command.operation_id)

        return authorize

    def propose(self, connection: Connection, requests: list[ProposeRequest]) -> None:
        if not self._anonymous:
            if not self._admits(connection, requests):
                return
            if not self._principal.may(right := self._gate.proposal_right):
                connection.answer([_refusal(each.request_id, self._denied("propose", right)) for each in requests])
                return
            if self._leads():
                self._gate.audit.count(self._caller, "propose", "allowed", len(requests))
        self._service.propose(connection, requests)

    def _leads(self) -> bool:
        return self._gate.loop.raft.role is Role.LEADER

    def _admits(self, connection: Connection, requests: Sequence[SubmitRequest | ProposeRequest]) -> bool:
        try:
            self._gate.require_valid(self._principal)
            self._gate.require_current()
        except FencepostError as error:
            connection.answer([_refusal(each.request_id, error) for each in requests])
            return False
        return True

    def call(self, connection: Connection, request_id: int, method: str, parameters: dict[str, Any]) -> None:
        try:
            if not self._anonymous:
                self._gate.require_valid(self._principal)
            request_type = self._gate.router.request_type(method)
            try:
                request = request_type.parse(parameters)
            except CommandInvalid:
                # Check the right even though the parameters are invalid. A denial takes precedence over the parameter
                # error, and the call is audited in both cases.
                connection = self._admit(connection, request_type.method, None, parameters)
                raise
            connection = self._admit(connection, request.rule(), request, parameters)
        except FencepostError as error:
            connection.reply_error(request_id, error)
        else:
            request.sent_by(self._principal)
            self._gate.router.serve(connection, request_id, request)

    def _admit(
        self, connection: Connection, rule: Method, request: Request[Any] | None, parameters: dict[str, Any]
    ) -> Connection:
        """Raise if the call is refused.

        Otherwise return the connection to reply on, which may be wrapped to filter or audit the reply.
        """
        principal, scopes, view = self._principal, [], None
        if self._anonymous and rule.by_scope:
            return connection
        if request is not None and rule.by_scope and (rule.audited or not principal.may(rule.right)):
            scopes = list(dict.fromkeys(request.scopes(self._gate.leases.state.leases)))
        if missing := self._missing_right(rule, scopes):
            view = None if request is None else request.view_for(principal)
            if view is None:
                raise self._denied(rule.name, missing)
        if not (self._anonymous or rule.while_cut_off or (rule.while_stalled and self._gate.leads_unrevoked())):
            self._gate.require_current()
        if view is not None:
            return _Intercepted(connection, view, partial(self._count, rule.name))
        if not rule.audited:
            return connection
        shown = {"scope": " ".join(scopes)} if rule.by_scope else parameters
        return _Intercepted(connection, None, partial(self._gate.audit.called, self._caller, rule.name, shown))

    def _missing_right(self, rule: Method, scopes: list[str]) -> str:
        principal = self._principal
        if principal.may(rule.right):
            return ""
        if not rule.by_scope or not any(role.startswith(SCOPE) for role in principal.roles):
            return rule.right
        return next((f"{SCOPE}:{name}" for name in scopes if not principal.may(SCOPE, name)), "")

    def _denied(self, method: str, right: str) -> PermissionDenied:
        self._count(method)
        return self._principal.denied(right, method)

    def _count(self, method: str, code: str = PermissionDenied.code, _reply: Any = None) -> None:
        """Count a call if it ended in a denial."""
        if code == PermissionDenied.code:
            self._gate.refusals[code] += 1
            self._gate.audit.count(self._caller, method, code, 1)

    def closed(self, connection: Connection) -> None:
        self._service.closed(connection)


def _refusal(request_id: int, error: FencepostError) -> Answer:
    if isinstance(error, NotLeader):
        return Answer(request_id, int(AnswerStatus.RETRY), 0, 0, False, "", b"", error.code, "")
    return Answer(request_id, int(AnswerStatus.REFUSED), 0, 0, False, "", b"", error.code, error.message)


class _Intercepted:
    """Wraps the connection for one call.

    The reply is filtered by ``view``, and ``ended`` is called with "ok" and the reply, or with the error code.
    """

    def __init__(self, connection: Connection, view: View | None, ended: Callable[[str, Any], None]) -> None:
        self._connection = connection
        self._view = view
        self._ended = ended

    def answer(self, answers: list[Answer]) -> None:
        self._connection.answer(answers)

    def reply(self, request_id: int, body: Any) -> None:
        try:
            body = body if self._view is None else self._view(body)
        except FencepostError as error:
            self.reply_error(request_id, error)
        else:
            self._ended("ok", body)
            self._connection.reply(request_id, body)

    def reply_error(self, request_id: int, error: FencepostError) -> None:
        if not isinstance(error, NotLeader):  # After NotLeader the client retries on the leader, which audits the call.
            self._ended(error.code, None)
        self._connection.reply_error(request_id, error)
