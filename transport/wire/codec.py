"""The typed body of each frame type.

Bodies are msgpack arrays decoded into named tuples: the decoder rejects wrong types and cannot run code. Requests and
answers are batched. Handshake bodies are maps, so that older versions can still read them after fields are added.
"""

from collections.abc import Sequence
from enum import IntEnum
from functools import reduce
from operator import getitem
from types import GenericAlias
from typing import Any, NamedTuple

import msgspec

from ...base.errors import FencepostError, FrameInvalid, Outcome, TransportError, all_errors
from ...base.members import Path
from ...base.principal import Certificate
from ...base.values import ExactNumber, parse
from ...outbox.requests import Answer, ProposeRequest, SubmitRequest
from ...raft.core import messages
from ...raft.core.messages import InstallSnapshot, MachineMessage, Message
from .framing import BODY_BYTES_MAX, HEADER_BYTES, encode_frame

CHUNK_BYTES_MAX = 4 * 1024 * 1024
"""The largest snapshot chunk. It bounds how long a chunk can delay a heartbeat."""


class FrameType(IntEnum):
    HELLO = 1
    WELCOME = 2
    REFUSE = 3
    PING = 4
    PONG = 5
    PRE_VOTE = 16
    PRE_VOTE_RESPONSE = 17
    REQUEST_VOTE = 18
    REQUEST_VOTE_RESPONSE = 19
    APPEND_ENTRIES = 20
    APPEND_ENTRIES_RESPONSE = 21
    INSTALL_SNAPSHOT = 22
    INSTALL_SNAPSHOT_RESPONSE = 23
    TIMEOUT_NOW = 24
    READ_INDEX = 25
    READ_INDEX_RESPONSE = 26
    STATE_DIGEST = 27
    """This frame type is sent only to peers that announced support for it in the handshake."""
    CLOCK_QUERY = 28
    CLOCK_READING = 29
    SNAPSHOT_WANTED = 30
    """From feature level 6."""
    STALLED = 31
    """Sent only to peers that announced a ``machine_version``."""
    SUBMIT = 32
    PROPOSE = 33
    ANSWER = 34
    CALL = 35
    REPLY = 36
    REPLY_ERROR = 37
    NODE_REPORT = 38
    """Sent only to peers that announced ``reports``."""
    MACHINE_REPORT = 39
    MACHINE_OUTCOMES = 40
    """These two carry a ``MachineMessage``, from feature level 7."""


class Hello(msgspec.Struct, frozen=True):
    """The first frame of the end that dialled."""

    version: int
    """The version of the protocol between peers, or between client and node (handshake.py)."""
    role: str
    """``peer`` or ``client``."""
    cluster_id: str = ""
    """Empty if a client accepts any cluster."""
    incarnation: int = 0
    node_id: str = ""
    """The sender. A client has an id, and an ``incarnation``, only if it is a node that forwards requests."""
    instance_id: str = ""
    to_node_id: str = ""
    """The intended recipient; empty if a client accepts any node."""
    client_address: str = ""
    bootstrap_digest: str = ""
    """A digest of the cluster's initial voters as the sender knows them; empty if the sender joined later."""
    boot: int = 0
    process: str = ""
    """See :class:`~.handshake.LocalNode`. Clients send neither ``boot`` nor ``process``."""
    supported_level: int = 1
    level: int = 1
    level_needs: str = ""
    """The fencepost version required by ``level``, the feature level of the sender's cluster.

    ``supported_level`` is the highest feature level that the sender supports.
    """
    peer_address: str = ""
    """The address at which a peer says that it can be dialled; empty if it does not know."""
    explicit: bool = False
    """Whether ``peer_address`` was configured separately, and is not simply the address that the peer listens on."""
    to_address: str = ""
    """The address that a peer dialled."""
    unexpected: bool = False
    """Whether ``to_address`` differs from the address that the sender has on record for the recipient."""
    origin: str = ""
    """The founding, backup or recovery that a peer's log comes from (history.py); empty if it does not know."""
    no_machine: bool = False
    """Whether a peer runs without an application's state machine."""
    machine_version: int = 0
    """The version of a peer's state machine; 0 if it has none."""
    to_instance_id: str = ""
    """The instance under which the sender knows the recipient, if both are members."""
    token: str = ""
    """A client's access token."""
    on_behalf_of: Certificate | None = None
    """The caller whose requests a node forwards. Accepted only with a node's certificate."""
    program: bytes = b""
    """What else a peer's state machine can do (``machines/applying/program.py``)."""
    is_new: bool = False
    """Whether the sender, if it is a founder, gives up when it meets an older cluster (founders.py)."""
    forwarding_port: int = 0
    """The number of a peer's peer port, where it takes forwarded requests."""
    machine_kind: str = ""
    """``memory``, ``disk``, ``sqlite`` or ``log``; empty if a peer has no state machine."""

    def __repr__(self) -> str:
        return f"<Hello of {self.role!r} {self.node_id!r}>"  # Without the token.


class Welcome(msgspec.Struct, frozen=True):
    """The reply that accepts a :class:`Hello`. Its fields have the same meanings.

    A client is sent only the required fields and ``supported_level``.
    """

    version: int
    cluster_id: str
    incarnation: int
    node_id: str
    instance_id: str
    client_address: str
    bootstrap_digest: str = ""
    boot: int = 0
    process: str = ""
    supported_level: int = 1
    level: int = 1
    level_needs: str = ""
    peer_address: str = ""
    origin: str = ""
    no_machine: bool = False
    machine_version: int = 0
    program: bytes = b""
    forwarding_port: int = 0
    machine_kind: str = ""


class ErrorBody(msgspec.Struct, frozen=True):
    """:meth:`FencepostError.as_dict`, on the wire."""

    code: str
    message: str
    outcome: Outcome
    tried: list[str] = []
    next: str = ""


class Ping(NamedTuple):
    number: int


class Pong(NamedTuple):
    """The reply to a ping. A pong with number 0 is sent unasked, to show liveness while a long frame is arriving."""

    number: int


class CallBody(NamedTuple):
    request_id: int
    method: str
    parameters: dict[str, Any]


class Reply(NamedTuple):
    request_id: int
    body: Any


class ReplyError(NamedTuple):
    request_id: int
    error: ErrorBody


_ENCODER = msgspec.msgpack.Encoder()
_encode = _ENCODER.encode

_MESSAGE_TYPES: dict[type[Any], FrameType] = {
    messages.PreVote: FrameType.PRE_VOTE,
    messages.PreVoteResponse: FrameType.PRE_VOTE_RESPONSE,
    messages.RequestVote: FrameType.REQUEST_VOTE,
    messages.RequestVoteResponse: FrameType.REQUEST_VOTE_RESPONSE,
    messages.AppendEntries: FrameType.APPEND_ENTRIES,
    messages.AppendEntriesResponse: FrameType.APPEND_ENTRIES_RESPONSE,
    messages.InstallSnapshot: FrameType.INSTALL_SNAPSHOT,
    messages.InstallSnapshotResponse: FrameType.INSTALL_SNAPSHOT_RESPONSE,
    messages.TimeoutNow: FrameType.TIMEOUT_NOW,
    messages.ReadIndex: FrameType.READ_INDEX,
    messages.ReadIndexResponse: FrameType.READ_INDEX_RESPONSE,
    messages.StateDigest: FrameType.STATE_DIGEST,
    messages.ClockQuery: FrameType.CLOCK_QUERY,
    messages.ClockReading: FrameType.CLOCK_READING,
    messages.Stalled: FrameType.STALLED,
    messages.NodeReport: FrameType.NODE_REPORT,
    messages.SnapshotWanted: FrameType.SNAPSHOT_WANTED,
}

_BODIES: dict[int, Any] = {
    FrameType.HELLO: Hello,
    FrameType.WELCOME: Welcome,
    FrameType.REFUSE: ErrorBody,
    FrameType.PING: Ping,
    FrameType.PONG: Pong,
    **{frame_type: body for body, frame_type in _MESSAGE_TYPES.items()},
    FrameType.SUBMIT: list[SubmitRequest],
    FrameType.PROPOSE: list[ProposeRequest],
    FrameType.ANSWER: list[Answer],
    FrameType.CALL: CallBody,
    FrameType.REPLY: Reply,
    FrameType.REPLY_ERROR: ReplyError,
}
# Plain integers as keys: hashing an IntEnum member goes through Python code, on every frame.
_DECODE: dict[int, Any] = {int(t): msgspec.msgpack.Decoder(body).decode for t, body in _BODIES.items()}
_decode_plain_reply = _DECODE[FrameType.REPLY]

_LONG_NUMBERS = "long_numbers"
"""The key under which a reply lists the paths of the numbers that it carries as strings.

msgpack has no integers beyond 64 bits and no exact decimals.
"""


def _numbers_as_strings(value: Any, path: Path, paths: list[Path]) -> Any:
    if isinstance(value, ExactNumber) or (isinstance(value, int) and not -(1 << 63) <= value < 1 << 64):
        paths.append(path)
        return str(value)
    if isinstance(value, dict | list | tuple):
        value = dict(value) if isinstance(value, dict) else list(value)
        for key in value if isinstance(value, dict) else range(len(value)):
            value[key] = _numbers_as_strings(value[key], (*path, key), paths)
    return value


def _decode_reply(data: bytes) -> Reply:
    reply: Reply = _decode_plain_reply(data)
    if isinstance(reply.body, dict):
        try:
            for *parents, key in reply.body.pop(_LONG_NUMBERS, ()):
                holder = reduce(getitem, parents, reply.body)
                holder[key] = parse(holder[key])
        except (LookupError, TypeError, ValueError) as error:
            raise msgspec.DecodeError(f"invalid {_LONG_NUMBERS}: {error}") from error
    return reply


_DECODE[FrameType.REPLY] = _decode_reply
_MESSAGE_FRAME: dict[type[Any], int] = {body: int(t) for body, t in _MESSAGE_TYPES.items()}
_Marks = dict[int, int]
_REPORT = (int, int, int, _Marks, int, bool, bool, bool, str, str, int, int, int, str, bool, int, str, *[bool] * 4)
_decode_report = msgspec.msgpack.Decoder(GenericAlias(tuple, _REPORT)).decode
_decode_outcomes = msgspec.msgpack.Decoder(tuple[int, int, int, _Marks, str, bool, int, frozenset[str]]).decode
_DECODE[int(FrameType.MACHINE_REPORT)] = lambda body: MachineMessage(True, _decode_report(body))
_DECODE[int(FrameType.MACHINE_OUTCOMES)] = lambda body: MachineMessage(False, _decode_outcomes(body))
MESSAGE_TYPES = frozenset(map(int, [*_MESSAGE_FRAME.values(), FrameType.MACHINE_REPORT, FrameType.MACHINE_OUTCOMES]))
"""The frame types that carry a Raft message."""

_SUBMIT = int(FrameType.SUBMIT)
_PROPOSE = int(FrameType.PROPOSE)
_ANSWER = int(FrameType.ANSWER)


def decode_body(frame_type: int, body: bytes) -> Any:
    """The typed body of a frame. Raises :class:`FrameInvalid` for an unknown frame type or a malformed body."""
    decode = _DECODE.get(frame_type)
    if decode is None:
        raise FrameInvalid(
            f"frame of type {frame_type}, which this version does not know",
            next_step="upgrade the older of the two ends",
        )
    try:
        return decode(body)
    except (msgspec.DecodeError, RecursionError, UnicodeDecodeError) as error:
        raise FrameInvalid(f"{FrameType(frame_type).name} frame with a body that cannot be read: {error}") from error


def encode_message(message: Message) -> bytes:
    """The whole frame of one Raft message. Raises :class:`TransportError` if it is too large for any peer."""
    if type(message) is InstallSnapshot and len(message.data) > CHUNK_BYTES_MAX:
        raise TransportError(
            f"a snapshot chunk of {len(message.data)} bytes; the limit is {CHUNK_BYTES_MAX} bytes",
            next_step="send snapshots in smaller chunks",
        )
    if type(message) is MachineMessage:
        frame_type = FrameType.MACHINE_REPORT if message.is_report else FrameType.MACHINE_OUTCOMES
        frame = encode_frame(frame_type, _encode(message.fields))
    else:
        frame = encode_frame(_MESSAGE_FRAME[type(message)], _encode(message))
    if len(frame) > BODY_BYTES_MAX + HEADER_BYTES:
        raise TransportError(f"message of {len(frame)} bytes; the limit is {BODY_BYTES_MAX} bytes")
    return frame


def encode_submit(requests: Sequence[tuple[int, int, bytes]]) -> bytes:
    return encode_frame(_SUBMIT, _encode(requests))


def encode_propose(requests: Sequence[tuple[int, bytes]]) -> bytes:
    return encode_frame(_PROPOSE, _encode(requests))


def encode_answers(answers: list[Answer]) -> bytes:
    return encode_frame(_ANSWER, _encode(answers))


def encode_call(request_id: int, method: str, parameters: dict[str, Any]) -> bytes:
    return encode_frame(FrameType.CALL, _encode(CallBody(request_id, method, parameters)))


def encode_reply(request_id: int, body: Any) -> bytes:
    try:
        data = _encode(Reply(request_id, body))
    except OverflowError, TypeError:
        paths: list[Path] = []
        body = _numbers_as_strings(body, (), paths)
        data = _encode(Reply(request_id, {**body, _LONG_NUMBERS: paths} if isinstance(body, dict) else body))
    return encode_frame(FrameType.REPLY, data)


def encode_reply_error(request_id: int, error: FencepostError) -> bytes:
    return encode_frame(FrameType.REPLY_ERROR, _encode((request_id, error.as_dict())))


def encode_hello(hello: Hello) -> bytes:
    return encode_frame(FrameType.HELLO, _encode(hello))


def encode_welcome(welcome: Welcome) -> bytes:
    return encode_frame(FrameType.WELCOME, _encode(welcome))


def encode_refuse(error: FencepostError) -> bytes:
    return encode_frame(FrameType.REFUSE, _encode(error.as_dict()))


def encode_ping(number: int) -> bytes:
    return encode_frame(FrameType.PING, _encode(Ping(number)))


def encode_pong(number: int) -> bytes:
    return encode_frame(FrameType.PONG, _encode(Pong(number)))


def error_of(body: ErrorBody) -> FencepostError:
    """Convert an error sent by the other end to the exception class for its code."""
    kind = all_errors().get(body.code)
    if kind is None:
        # The error code is unknown here and comes from a newer version. The error's ``outcome`` field is still valid.
        return FencepostError(
            f"{body.code}: {body.message}", tried=body.tried, next_step=body.next, outcome=body.outcome
        )
    return kind(body.message, tried=body.tried, next_step=body.next, outcome=body.outcome)
