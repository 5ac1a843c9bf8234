"""The messages between a leader and a worker, and their signature (docs/reference/service-protocol.md).

Both sides ignore fields that they do not know, so a field that is added needs a default.
"""

import base64
import hmac
import math
import time
from collections.abc import Sequence
from typing import Annotated, Literal

from msgspec import Meta, Raw, Struct

from ...base import values
from ...base.errors import DuplicateGeneration, FenceError, StaleLeader, WrongCluster
from ...base.field_kinds import FieldKinds
from ...base.shapes import Shape
from ...base.token import FencingToken
from ...outbox.capabilities import Success
from ...outbox.resource import Attempt, AttemptStatus, AttemptWithMetadata, Guarantee, QueryStatus, Reuse
from ...outbox.sighting import Sighting
from ...outbox.state.causes import Cause

CALL_HEADER = "Fencepost-Call"
SIGNATURE_HEADER = "Fencepost-Signature"

CLOCK_SKEW_MAX_S = 300
"""The most that a call's timestamp may differ from the worker's clock. This limits the reuse of a captured call."""
CALL_BYTES_MAX = 16 << 20
REPLY_BYTES_MAX = 1 << 20
OUTCOME_BYTES_MAX = 72 << 10
"""How much a reply may grow with each further command of ``batch_limit``: enough for a result or an error."""
BATCH_LIMIT_MAX = 256
TRANSIT_S = 1.0
"""How long a call may take to reach a worker before the delay is deducted from its timeout."""

STATUSES = {
    "done": AttemptStatus.SUCCEEDED,
    "failed": AttemptStatus.FAILED,
    "retry": AttemptStatus.RETRY,
    "unknown": AttemptStatus.UNKNOWN,
    "not_attempted": AttemptStatus.NOT_ATTEMPTED,
    "missing": AttemptStatus.NOT_ATTEMPTED,
}
"""What an outcome of ``execute`` means for the attempt."""

FINDINGS = {"done": QueryStatus.APPLIED, "not_applied": QueryStatus.NOT_APPLIED, "unknown": QueryStatus.UNKNOWN}
"""What an outcome of ``query``, or an item of the reply to ``look_up``, says about a command."""

REJECTIONS: dict[str, type[FenceError]] = {
    "stale_leader": StaleLeader,
    "duplicate_generation": DuplicateGeneration,
    "wrong_cluster": WrongCluster,
}

OTHER_SERVER, OCCUPIED = "other_server", "occupied"
REFUSED = "refused"
"""The ``cause`` of a reply to a call that the worker has not accepted."""
CAUSES = {
    ("failed", "id_reused"): Cause.ID_REUSED,
    ("failed", "superseded"): Cause.SUPERSEDED,
    ("not_attempted", "unknown_field"): Cause.UNKNOWN_FIELD,
}
"""What an outcome of ``execute`` and its ``cause`` tell the leader about the command."""

Action = Literal[
    "describe", "claim", "execute", "execute_batch", "query", "fence", "forget", "release", "rule_out", "look_up"
]
SECONDS_MAX = 1e9
Seconds = Annotated[float, Meta(ge=0, le=SECONDS_MAX)]
Digits = Annotated[str, Meta(pattern=r"^[0-9]{1,20}$")]


class Token(Struct):
    incarnation: Digits
    term: Digits

    @classmethod
    def of(cls, token: FencingToken) -> Token:
        return cls(str(token.incarnation), str(token.term))

    def parsed(self) -> FencingToken:
        return FencingToken(int(self.incarnation), int(self.term))


class LedgerFence(Struct):
    cluster_id: str
    token: Token
    holder: str


class Succeeded(Struct):
    """A command that has succeeded according to the log."""

    operation_id: str
    lane: str
    incarnation: Digits
    index: int

    @classmethod
    def of(cls, success: Success) -> Succeeded:
        return cls(success.operation_id, success.lane, str(success.incarnation), success.position)

    def parsed(self) -> Success:
        return Success(self.operation_id, self.lane, int(self.incarnation), self.index)


class Command(Struct, kw_only=True, omit_defaults=True):
    operation_id: str
    effect: str
    lane: str
    index: int
    entry_term: int
    attempt: int
    metadata: dict[str, str]
    payload: Raw = Raw()
    payload_base64: str | None = None
    """The payload in base64, which is sent instead of ``payload`` if the payload is not JSON."""
    timeout_s: Seconds | None = None
    """The timeout that the cluster sets for the effect. It replaces the worker's default."""
    start_by: float | None = None
    """The command's own deadline, if it has one, in seconds since the Unix epoch on the leader's clock."""
    digest: bytes = b""
    """Identifies the command's content in a ledger. It is sent only to workers that keep one."""
    server: str = ""
    """The only server on which a ledger may execute the command."""
    redoes: str = ""
    """Names the success whose lost effect this attempt replaces."""
    reuse: tuple[Digits, Digits, int] | None = None
    """The attempt's :class:`Reuse`, with the incarnations as text."""

    @classmethod
    def of(cls, attempt: Attempt, timeout_s: float | None = None) -> Command:
        """Build the message for an attempt. Raises :class:`InvalidValue` if a handler could not decode its payload."""
        command = cls(
            operation_id=attempt.operation_id,
            effect=attempt.effect,
            lane=attempt.lane,
            index=attempt.index,
            entry_term=attempt.entry_term,
            attempt=attempt.number,
            metadata=dict(attempt.metadata),
            timeout_s=timeout_s,
            server=attempt._server,
            redoes=attempt._redoes,
        )
        if reuse := attempt._reuse:
            command.reuse = (str(reuse.since), str(reuse.incarnation), reuse.below)
        if attempt._start_by < math.inf:
            command.start_by = time.time() + attempt._start_by - time.monotonic()
        try:
            values.parse(attempt.payload)
            command.payload = Raw(attempt.payload)
        except values.NotJson:
            command.payload_base64 = base64.b64encode(attempt.payload).decode()
        return command

    def size(self) -> int:
        """About how many bytes the command takes in a call."""
        metadata = sum(len(key) + len(value) for key, value in self.metadata.items()) if self.metadata else 0
        return 200 + len(self.operation_id) + len(self.lane) + len(self.payload_base64 or self.payload) + metadata

    def as_attempt(self, clock_offset_s: float = 0) -> Attempt:
        """Convert the message to an attempt. Raises ValueError."""
        payload = bytes(self.payload) if self.payload_base64 is None else base64.b64decode(self.payload_base64)
        fields = (self.operation_id, self.index, self.entry_term, self.effect, self.lane, payload, self.digest)
        start_by = (
            math.inf if self.start_by is None else self.start_by + clock_offset_s - time.time() + time.monotonic()
        )
        reuse = Reuse(int(self.reuse[0]), int(self.reuse[1]), self.reuse[2]) if self.reuse else None
        return AttemptWithMetadata.of(
            (*fields, self.attempt, 0), self.metadata, start_by, self.server, self.redoes, reuse
        )


class WorkerCall(Struct, kw_only=True, omit_defaults=True):
    action: Action
    time: int
    """Seconds since the Unix epoch."""
    resource: str
    guarantee: Guarantee
    cluster_id: str
    token: Token
    holder: str
    timeout_s: Seconds
    deadline: float | None = None
    """When the reply is due, in seconds since the Unix epoch on the leader's clock."""
    clock_offsets: dict[str, float] = {}
    """What a worker adds to ``deadline`` to get the time on its own clock, by the name of that clock."""
    command: Command | None = None
    commands: list[Command] = []
    """The commands of ``execute_batch``. No two are in the same lane."""
    below: int = 0
    """For ``forget``: the log index below which records may be deleted, of which at most ``limit`` are examined."""
    limit: int = 0
    owner: str = ""
    """For ``release``: the cluster from which the ledger is taken."""
    successes: list[Succeeded] = []
    """For ``look_up``: the commands whose records the leader asks about."""
    server: str = ""
    """For ``look_up``: the only server that may answer."""
    find_server: bool = False
    """For ``look_up``: the leader only asks which server answers. A worker need not name one."""
    sight: Literal["", "database", "users"] = ""
    """For ``look_up``: a drill asks which database this is, or also who uses it. A worker need not say."""
    left: str = ""
    """A server that has lost the database's address. The worker gives up its connections to it."""


class EffectDescription(Struct, omit_defaults=True):
    timeout_s: Seconds | None = None
    shapes: list[Shape] = []
    """The fields that the handler takes, for the check before a bulk run."""
    kinds: FieldKinds = {}
    """What it takes each of them as. Empty if nothing is known."""


class WorkerClock(Struct):
    name: Annotated[str, Meta(max_length=255)]
    """Workers with the same name must share a clock."""
    received: float
    """When the call arrived, in seconds since the Unix epoch."""
    replied: float


class Verdict(Struct, kw_only=True, omit_defaults=True):
    """The outcome of a call, or of one command of a batch."""

    outcome: str
    result: Raw = Raw()
    error: str = ""
    after_s: Seconds = 0
    final: bool = False
    """With ``failed``: the rejection is the target's answer for the operation id, earlier attempts included."""
    result_omitted: bool = False
    """With ``done``: there was a result, but it could not be kept."""
    replayed: bool = False
    """With ``done``: the result is from the record of an earlier call."""
    fence_token: Token | None = None
    """With ``stale_leader``: the higher token that the target has accepted, if the worker knows it."""
    cause: str = ""
    """One of :data:`CAUSES`, or why a ledger was not used: :data:`OTHER_SERVER` or :data:`OCCUPIED`."""


class Reply(Verdict, kw_only=True, omit_defaults=True):
    call: str = ""
    """The call's id, copied from :data:`CALL_HEADER`. A response without that id did not come from a worker."""
    clock: WorkerClock | None = None
    effects: dict[str, EffectDescription] | None = None
    batch_limit: Annotated[int, Meta(ge=1)] = 1
    """For ``describe``: the most commands that the worker accepts in one call."""
    ledger: bool = False
    """For ``describe``: whether the worker keeps a ledger, and answers the actions from ``fence`` to ``rule_out``."""
    look_up: bool = False
    """For ``describe``: whether the worker also answers the action ``look_up``."""
    found: list[str] = []
    """For ``look_up``: a key of :data:`FINDINGS` for each success, in their order."""
    server: str = ""
    """For ``look_up`` with ``find_server``."""
    sighting: Sighting | None = None
    """For ``look_up`` with ``sight``."""
    fence: LedgerFence | None = None
    outcomes: list[Verdict] = []
    """For ``execute_batch``: one for each command, in their order."""


def seconds_of(duration_ns: int) -> float:
    """A duration as a message can hold it."""
    return min(duration_ns / 1e9, SECONDS_MAX)


def signatures(secrets: Sequence[str], body: bytes) -> list[str]:
    return [hmac.digest(secret.encode(errors="surrogateescape"), body, "sha256").hex() for secret in secrets]


def is_signed(secrets: Sequence[str], body: bytes, header: str) -> bool:
    """Whether one of the signatures in ``header`` was made with one of ``secrets``."""
    given = [each.strip() for each in header.split(",") if each.isascii()]
    return any(hmac.compare_digest(ours, theirs) for ours in signatures(secrets, body) for theirs in given)
