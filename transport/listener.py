"""The client port of a node. Requests and answers pass through in batches.

A client gets BUSY when it has too many pending requests, and is disconnected if it stops reading.
"""

from collections import deque
from collections.abc import Callable
from typing import Any, Protocol

from ..base.errors import CommandInvalid, FencepostError, FrameInvalid
from ..base.principal import ANONYMOUS, Certificate, Principal, Unauthenticated
from ..base.values import encodable
from ..outbox.requests import COMMIT_NOTICE, Answer, AnswerStatus, ProposeRequest, RequestHandler, SubmitRequest
from .address import Resolver, dialable
from .door import DEFAULT_DOOR, Door
from .server import AcceptedConnection, Port
from .tls.node import NodeTls
from .wire.codec import FrameType, Hello, encode_answers, encode_reply, encode_reply_error
from .wire.framing import BODY_BYTES_MAX, TRUNCATED
from .wire.handshake import LocalNode, check_client_hello, is_for_another, welcome_to_client
from .wire.oversized import HEAD_BYTES, split_oversized

CONNECTIONS_MAX = 1024
UNANSWERED_MAX = 16_384
"""The most pending requests per connection. Further requests are answered with BUSY."""
UNREAD_BYTES_MAX = 16 * 1024 * 1024
"""While a connection has more bytes of unsent answers than this, the node reads no further requests from it."""
STALLED_SWEEPS = 10
"""A connection over ``UNREAD_BYTES_MAX`` is closed if its client reads nothing for this many periodic checks."""
RESULT_BYTES_PER_FRAME = 4 * 1024 * 1024
SWEEP_S = 0.5
HANDSHAKE_SWEEPS = 6
SILENT_SWEEPS = 600
"""A connection is closed after this many silent periodic checks (five minutes). Waiting clients send pings."""

_SUBMIT = int(FrameType.SUBMIT)
_PROPOSE = int(FrameType.PROPOSE)
_CALL = int(FrameType.CALL)


class Gate(Protocol):
    """What the client port needs of :class:`fencepost.api.access.gate.Gate`."""

    def authenticate(
        self, certificate: Certificate | None, token: str, on_behalf_of: Certificate | None
    ) -> Principal: ...

    def handler(self, principal: Principal, remote: str) -> RequestHandler: ...

    def watch(self, principal: Principal, revoked: Callable[[], None]) -> Callable[[], object]: ...


class ClientConnection(AcceptedConnection):
    """One client, as the node sees it (:class:`fencepost.outbox.requests.Connection`)."""

    def __init__(self, listener: ClientListener) -> None:
        super().__init__(listener)
        self._listener = listener
        self._handler = listener.handler
        self._unwatch: Callable[[], object] = lambda: None
        self._unanswered = 0
        self._unsent: deque[list[Answer]] = deque()
        """Answers waiting for space in the write buffer. Bounded, because no requests are read meanwhile."""
        self._stalled_sweeps = 0
        self._unread_bytes = 0

    def opened(self) -> None:
        self.limit_writes(self._listener.unread_bytes_max)
        super().opened()

    def received(self, frame_type: int, body: Any) -> None:
        if not self.known:
            if frame_type != FrameType.HELLO:
                raise FrameInvalid(f"a {FrameType(frame_type).name} frame before the handshake")
            self._greet(body)
        elif frame_type == _SUBMIT:
            if self._room_for(body):
                self._handler.submit(self, body)
        elif frame_type == _PROPOSE:
            if self._room_for(body):
                self._handler.propose(self, body)
        elif frame_type == _CALL:
            self._handler.call(self, body.request_id, body.method, body.parameters)
        elif frame_type >= TRUNCATED:
            self._refuse_oversized(frame_type - TRUNCATED, body)
        else:
            raise FrameInvalid(f"a {FrameType(frame_type).name} frame from a client")

    def _refuse_oversized(self, frame_type: int, head: bytes) -> None:
        others, request_id = split_oversized(frame_type, head)
        error = CommandInvalid(f"the request is too large: it does not fit into a frame of {BODY_BYTES_MAX} bytes")
        if frame_type == _CALL:
            self.reply_error(request_id, error)
            return
        self._write_answers([_error_answer(request_id, AnswerStatus.REFUSED, error.code, error.message)])
        if others:
            self.received(frame_type, others)

    def _check(self, hello: Hello) -> None:
        """Check a client's hello.

        Authentication comes first, because errors of the other checks reveal the cluster id.
        """
        gate, tls = self._listener.gate, self._listener.tls
        caller, certificate = ANONYMOUS, self.certificate
        if self.is_local and tls is not None:
            caller, certificate = tls.own_principal(), tls.certificate
        if gate is not None and (not self.is_local or is_for_another(hello)):
            caller = gate.authenticate(certificate, hello.token, hello.on_behalf_of)
        if caller == ANONYMOUS and tls is not None and not tls.allow_plain:
            raise Unauthenticated(
                "a client certificate or a token is required", next_step="add --cert and --key, or --token-file"
            )
        if caller == ANONYMOUS and not self.is_local:
            self.require_own_user()
        if gate is not None:
            self._handler = gate.handler(caller, self.remote_address())
            self._unwatch = gate.watch(caller, lambda: self.finish("its credential was revoked"))
        check_client_hello(self._listener.node, hello)
        self._listener.require_running()

    def _greet(self, hello: Hello) -> None:
        local = self._listener.node
        local = local._replace(client_address=dialable(local.client_address, self.local_address()))
        self.handshake(hello, self._check, welcome_to_client(local))
        if self.known:
            self._decoder.head_bytes = HEAD_BYTES

    def _room_for(self, requests: list[SubmitRequest] | list[ProposeRequest]) -> bool:
        unanswered = self._unanswered + len(requests)
        self._unanswered = unanswered
        if unanswered <= self._listener.unanswered_max:
            return True
        detail = f"{unanswered} requests of this connection wait for an answer"
        self.answer([_error_answer(each.request_id, AnswerStatus.RETRY, "BUSY", detail) for each in requests])
        return False

    def overflowed(self) -> None:
        if self._transport is not None and not self._transport.is_closing():
            self._transport.pause_reading()

    def drained(self) -> None:
        self._stalled_sweeps = 0
        self._loop.call_soon(self._resume)  # Resume later, outside the transport's write callback.

    def _resume(self) -> None:
        self._flush()
        if not self.full and self._transport is not None and not self._transport.is_closing():
            self._transport.resume_reading()

    def sweep(self) -> int:
        if self.full and not self.closed:
            before, self._unread_bytes = self._unread_bytes, self.waiting_bytes
            self._stalled_sweeps = 0 if self._unread_bytes < before else self._stalled_sweeps + 1
            if self._stalled_sweeps > STALLED_SWEEPS:
                self._drop_stalled()
        return super().sweep()

    def _drop_stalled(self) -> None:
        self._server.log.warning("client_does_not_read", remote=self.remote_address())
        self.abort("the client does not read its answers")

    def ended(self) -> None:
        super().ended()
        self._unsent.clear()
        self._unwatch()
        if self.known:
            self._handler.closed(self)

    def answer(self, answers: list[Answer]) -> None:
        """Send these answers, in one frame unless they are large. If the connection has closed, they are dropped."""
        if self.closed or not answers:
            return
        self._unanswered -= sum([answer.status != COMMIT_NOTICE for answer in answers])
        self._unsent.append(answers)
        self._flush()

    def _flush(self) -> None:
        while self._unsent and not self.full and not self.closed:
            answers = self._unsent.popleft()
            if len(answers) > 1 and sum([len(answer.result) for answer in answers]) > RESULT_BYTES_PER_FRAME:
                half = len(answers) // 2
                self._unsent.extendleft((answers[half:], answers[:half]))
            else:
                self._write_answers(answers)

    def _write_answers(self, answers: list[Answer]) -> None:
        try:
            self.write(_within_limit(encode_answers(answers)))
        except Exception:  # This code runs inside the Raft loop, where an exception would stop the node.
            for answer in answers:
                self.write(self._encode_alone(answer))

    def _encode_alone(self, answer: Answer) -> bytes:
        try:
            return _within_limit(encode_answers([answer._replace(detail=_sendable(answer.detail))]))
        except Exception as error:
            # Do not answer REFUSED, which would wrongly tell the client that nothing was executed.
            detail = f"{self._unsendable(error)} (log index {answer.index})"
            return encode_answers([_error_answer(answer.request_id, AnswerStatus.UNKNOWN, "OUTCOME_UNKNOWN", detail)])

    def reply(self, request_id: int, body: Any) -> None:
        """Answer a call with ``body``, which is made of JSON values and bytes."""
        self._reply(encode_reply, request_id, body)

    def reply_error(self, request_id: int, error: FencepostError) -> None:
        error.message = _sendable(error.message)
        self._reply(encode_reply_error, request_id, error)

    def _reply(self, encode: Callable[[int, Any], bytes], request_id: int, body: Any) -> None:
        if self.waiting_bytes > self._listener.unread_bytes_max + BODY_BYTES_MAX:
            self._drop_stalled()
        if self.closed:
            return
        try:
            frame = _within_limit(encode(request_id, body))
        except Exception as error:  # The outcome is unknown: the call itself may have been executed.
            failure = FencepostError(self._unsendable(error), next_step="ask for less at once (limit, after_index)")
            frame = encode_reply_error(request_id, failure)
        self.write(frame)

    def _unsendable(self, error: Exception) -> str:
        reason = _sendable(f"the answer cannot be sent: {error}")
        self._server.log.warning("answer_not_sent", remote=self.remote_address(), reason=reason)
        return reason


def _error_answer(request_id: int, status: AnswerStatus, code: str, detail: str) -> Answer:
    return Answer(request_id, status, 0, 0, False, "", b"", code, detail)


def _within_limit(frame: bytes) -> bytes:
    if len(frame) > BODY_BYTES_MAX:
        raise ValueError(f"it has {len(frame)} bytes; the limit is {BODY_BYTES_MAX}")
    return frame


def _sendable(message: str) -> str:
    """Make an error message safe to send. It may quote outside input, which can be huge or contain lone surrogates."""
    return encodable(message, 65_536)


class ClientListener(Port):
    """Accepts clients on ``listen`` and passes their requests to ``handler``, or through ``gate`` if given."""

    def __init__(
        self,
        listen: str,
        handler: RequestHandler,
        node: LocalNode,
        *,
        connections_max: int = CONNECTIONS_MAX,
        unanswered_max: int = UNANSWERED_MAX,
        unread_bytes_max: int = UNREAD_BYTES_MAX,
        sweep_s: float = SWEEP_S,
        handshake_sweeps: int = HANDSHAKE_SWEEPS,
        silent_sweeps: int = SILENT_SWEEPS,
        log: Any = None,
        resolver: Resolver | None = None,
        tls: NodeTls | None = None,
        door: Door = DEFAULT_DOOR,
        gate: Gate | None = None,
        require_running: Callable[[], None] = lambda: None,
    ) -> None:
        """The error that ``require_running`` raises is the answer to a client's hello."""
        self.require_running = require_running
        self.gate = gate
        self.handler = handler
        self.node = node
        self.unanswered_max = unanswered_max
        self.unread_bytes_max = unread_bytes_max
        super().__init__(
            listen,
            "client",
            lambda: ClientConnection(self),
            most=connections_max,
            sweep_s=sweep_s,
            handshake_sweeps=handshake_sweeps,
            silent_sweeps=silent_sweeps,
            log=log,
            resolver=resolver,
            tls=tls,
            door=door,
        )
