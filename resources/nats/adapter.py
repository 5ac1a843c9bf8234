"""A NATS JetStream stream as a ``keyed`` resource: it drops a repeated ``Nats-Msg-Id`` within its duplicate window."""

import base64
import time
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import asynccontextmanager, suppress
from typing import Any, ClassVar

from ...base.field_kinds import FieldKinds
from ...base.metadata import trace_context
from ...base.settings import format_duration
from ...base.token import FencingToken
from ...base.units import SECOND
from ...base.values import encode
from ...outbox.capabilities import Binding
from ...outbox.resource import Attempt, AttemptOutcome, AttemptStatus, Fence, Guarantee
from ..common.adapter import LocalFenceAdapter
from ..common.binding import try_each
from ..common.errors import unavailable
from ..common.outcomes import doubt, failed, id_reused, unknown, unknown_effect, waits
from ..common.server_url import place_of
from ..common.templates.template import NotBindable
from .connection import Connection, Denied, NoAnswer, NotDelivered, Pool, check_size
from .message import MessageTemplate, message_id, overlaps
lazy from .settings import Settings

_TOO_LARGE = (10054, 10097)
"""JetStream's error codes for a message or header over the stream's limit."""
_NOT_STORED = (10002, 10023, 10060, 10109)
"""JetStream's error codes for a message that was certainly not stored.

The account or server is full, another stream has the subject, or the stream has been made read-only ("sealed").
"""
_ID_RESERVED = 10158
"""JetStream's error code for a message id that is reserved, although no message with that id is stored.

Servers before 2.11 report this case as a duplicate with sequence number 0.
"""
_STORE_FAILED = 10077
"""JetStream's error code for a full stream, and for an I/O error after which the message may have been stored."""
_UNSYNCED = (
    "NATS acknowledges a message before it syncs, so a crash can lose it, unless the server has "
    "`sync_interval: always`; if it has, set assume_durable = true"
)


class NatsResource(LocalFenceAdapter):
    kind: ClassVar[str] = "nats"
    guarantee = Guarantee.KEYED
    no_modes = ("a stream does not check tokens", "allow only fencepost's user to publish to the stream's subjects")
    retry_horizon_ns = 86_400 * SECOND
    """An upper bound on how long a command is retried.

    Retries normally end earlier, at half of the stream's duplicate window, which has to be read from the server.
    """

    def __init__(self, settings: Settings, cluster_id: str, environment: Mapping[str, str]) -> None:
        super().__init__(settings.name, settings.effects, cluster_id, settings.concurrency)
        self._stream, self._assume_durable = settings.stream, settings.assume_durable
        # NATS may negotiate TLS whether the URL starts with nats:// or tls://.
        tls = settings.client_tls(self.name, encrypted=True)
        url = settings.address(environment)
        self._address = f"{place_of(url)} {settings.stream}"
        self._pool = Pool(self.name, url, settings.connect_timeout_ns, settings.answer_timeout_ns, tls)
        self._templates = {name: settings.compile(name, effect) for name, effect in settings.effects.items()}
        self._subjects: list[str] = []
        self._window_ns = 0
        self._size_limit = (0, "")
        """The size of the largest message that can be stored, and the name of the setting that limits it."""

    def _field_kinds(self, effect: str) -> FieldKinds:
        return self._templates[effect].field_kinds()

    async def _try_binding(self, effect: str, attempts: Sequence[Attempt]) -> Binding:
        """Check the attempts against the stream's subjects and limits as they were last read, at the claim or later."""

        def build(attempt: Attempt) -> None:
            subject, body = template.bind(attempt)
            if is_known and not self._covers(subject):
                raise NotBindable(self._not_included(subject))
            if is_known:
                check_size(body, self._headers(token, attempt), *self._size_limit)

        template = self._templates[effect]
        token = self._fence.token if self._fence else FencingToken(1, 1)
        is_known = self._covers(template.pattern)
        why = self.unusable_effects.get(effect, f"stream {self._stream} has not been reached")
        return await try_each(build, attempts, "" if is_known else f"subjects and sizes were not checked: {why}")

    async def open(self) -> None:
        """Check whether the stream now accepts the unusable effects. Connections are otherwise made on demand."""
        if self.unusable_effects:
            async with self._connection() as connection:
                await self._read_stream(connection)

    async def close(self) -> None:
        await self._pool.close()

    async def claim(self, token: FencingToken, holder: str) -> Fence | None:
        """Check that the stream is usable. A stream cannot store a token, so only this process remembers the claim."""
        async with self._connection() as connection:
            await self._read_stream(connection)
        return await super().claim(token, holder)

    async def _attempt(self, token: FencingToken, holder: str, attempt: Attempt) -> AttemptOutcome:
        if attempt.effect not in self._templates:
            return unknown_effect(attempt)
        try:
            return await self._publish(self._templates[attempt.effect], token, attempt)
        except NotBindable as error:
            return failed(error)

    @asynccontextmanager
    async def _connection(self) -> AsyncIterator[Connection]:
        try:
            connection = await self._pool.acquire()
            try:
                yield connection
            finally:
                self._pool.release(connection)
        except NotDelivered as error:
            raise unavailable(self.name, f"stream {self._stream}: {error}", "check the server and the stream") from None

    async def _read_stream(self, connection: Connection) -> None:
        try:
            info = await connection.request(f"$JS.API.STREAM.INFO.{self._stream}")
        except NoAnswer as error:
            raise NotDelivered(f"cannot read its configuration: {error}") from None
        if "error" in info:
            raise NotDelivered(info["error"].get("description"))
        config = info["config"]
        if config.get("no_ack") or not config.get("duplicate_window"):
            raise NotDelivered("it must acknowledge messages and have a duplicate window")
        self._subjects, self._window_ns = config.get("subjects", []), config["duplicate_window"]
        limits = {
            "the server's max_payload": connection.client.max_payload,
            "the stream's max_msg_size": config.get("max_msg_size", -1),
        }
        self._size_limit = min((limit, name) for name, limit in limits.items() if limit > 0)
        self.unusable_effects = {
            effect: self._not_included(each.pattern)
            for effect, each in self._templates.items()
            if not self._covers(each.pattern)
        }
        risks = [] if self._assume_durable else [_UNSYNCED]
        if config.get("persist_mode", "default") != "default":
            risks = [f"with persist_mode {config['persist_mode']}, the stream acknowledges messages before it syncs"]
        if (kept := (config["storage"], config["retention"])) != ("file", "limits"):
            risks.append("with {} storage and {} retention, a server restart can forget ids".format(*kept))
        self.guarantee_reason = "; ".join(risks)

    def _covers(self, subject: str) -> bool:
        return any(overlaps(subject, each) for each in self._subjects)

    def _not_included(self, subject: str) -> str:
        return f"stream {self._stream} does not include the subject {subject!r}"

    def _headers(self, token: FencingToken, attempt: Attempt) -> dict[str, str]:
        headers = {
            "Nats-Msg-Id": message_id(attempt.operation_id),
            "Nats-Expected-Stream": self._stream,
            "Fencepost-Digest": attempt.digest.hex(),
            "Fencepost-Token": str(token),
        }
        if attempt.metadata:  # Skip values that contain "Nats-": older servers mistake them for their own headers.
            headers |= {name: value for name, value in trace_context(attempt.metadata).items() if "Nats-" not in value}
        return headers

    async def _publish(self, template: MessageTemplate, token: FencingToken, attempt: Attempt) -> AttemptOutcome:
        subject, body = template.bind(attempt)
        headers = self._headers(token, attempt)
        started_ns = time.monotonic_ns()
        async with self._connection() as connection:
            if attempt.age_ns or not self._covers(subject):
                await self._read_stream(connection)  # the stream's configuration can change at any time
            # Retry only during the first half of the stream's duplicate window. The second half is a margin for
            # delivery time and clock error.
            if attempt.age_ns and attempt.age_ns + time.monotonic_ns() - started_ns > self._window_ns // 2:
                window = format_duration(self._window_ns)
                why = f"it may have been published, and over half of the stream's {window} duplicate window has passed"
                return doubt(why)
            if not self._covers(subject):
                why = self._not_included(subject)
                # If the stream accepts no subject that this template can produce, the configuration is at fault, so the
                # command waits instead of failing.
                return failed(why) if self._covers(template.pattern) else waits(why)
            try:
                ack = await connection.request(subject, body, headers)
            except Denied as error:
                return waits(str(error))
            except NoAnswer as error:
                return unknown(f"no acknowledgement: {error}")
            if "error" in ack or not ack.get("seq"):
                return _rejection(ack)
            duplicate = bool(ack.get("duplicate"))
            if duplicate and await self._differs(connection, ack["seq"], attempt):
                return id_reused(f"message {ack['seq']} has the same id and different content")
        result = encode({"stream": self._stream, "sequence": ack["seq"]})
        return AttemptOutcome(AttemptStatus.SUCCEEDED, result, "", duplicate)

    async def _differs(self, connection: Connection, sequence: int, attempt: Attempt) -> bool:
        """Whether the stored message with this id has other content. The server itself compares only ids.

        If the stored message cannot be read, it is assumed to be the same.
        """
        with suppress(NotDelivered, NoAnswer, KeyError):
            reply = await connection.request(f"$JS.API.STREAM.MSG.GET.{self._stream}", encode({"seq": sequence}))
            return attempt.digest.hex().encode() not in base64.b64decode(reply["message"]["hdrs"])
        return False


def _rejection(ack: Mapping[str, Any]) -> AttemptOutcome:
    error = ack.get("error", {})
    code, text = error.get("err_code"), error.get("description", "the message is not stored yet")
    if code == _ID_RESERVED or (ack.get("duplicate") and not error):
        # A replicated stream reserves an id before it stores the message. So an earlier message with this id is still
        # being stored, or was refused by a NATS release that keeps the reservation. In both cases this attempt stored
        # nothing. If an earlier attempt had an unknown outcome, the outbox already knows that.
        return waits(
            "the stream has reserved this id, for a message that it is still storing or that it has refused; "
            "the reservation ends with the duplicate window"
        )
    if code in _TOO_LARGE:
        return failed(text)
    if code in _NOT_STORED or (code == _STORE_FAILED and text.startswith("maximum")):
        return waits(text)
    return unknown(text)
