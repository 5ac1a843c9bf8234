"""Turns a request's body into one append, and its result into a response."""

import asyncio
from base64 import b64decode
from typing import Annotated, Any, NamedTuple

import msgspec
from msgspec import UNSET, Meta, Raw, Struct, UnsetType

from ....api.record_json import JsonForm
from ....api.records import APPEND_BYTES_MAX, APPEND_RECORDS_MAX, Appended, AppendStatus, Name
from ....base.errors import CommandInvalid, FencepostError, OffsetConflict, OperationIdReused, Outcome, TooLarge
from ....base.replies import Int64
from ....client.log.client import _NAMES_BYTES, _destination, _name
from ....client.log.sending import Sender, unmet
from ....transport.http.messages import HttpAnswer
from ..routes import Duration, Input, Json, decode
from .pages import Number
from .problems import log_problem

_REPLAYED = ((b"idempotent-replayed", b"true"),)
_BY_STREAM = 'give it by stream, as in "expected": {"ada": 3, "bob": 0}'
_SEND_AGAIN = "send the request again with the same Idempotency-Key"
_READ_FIRST = "read the log before you send it again; with an Idempotency-Key, a repeat is always safe"


class NewRecord(Input, frozen=True):
    """Give `data`, which is any JSON value, or else any bytes as `base64`."""

    data: Any = UNSET
    base64: str | UnsetType = UNSET
    stream: Name | None = None


class NewRecords(NewRecord, frozen=True):
    """One record, or several in `records`. There, `stream` is for those that name none.

    `expected` is the version that `stream` must have, where 0 means that it must be new, or such versions by stream.
    Without a stream, it is the last offset that the log must have.
    """

    records: Annotated[list[NewRecord], Meta(min_length=1, max_length=APPEND_RECORDS_MAX)] | UnsetType = UNSET
    expected: Number | dict[Name, Number] | None = None


class AppendQuery(Input, frozen=True):
    timeout: Duration = "30s"


class AppendReceipt(Struct):
    """`offset` is that of the last record. `replayed` means that the Idempotency-Key was known."""

    offset: Int64
    replayed: bool


class _Text(Struct):
    """The JSON text of each record's data, which keeps its numbers and the order of its keys as they were sent."""

    data: Raw = Raw()
    records: list[_Text] = []


_texts_of = msgspec.json.Decoder(_Text).decode


class Appending(NamedTuple):
    """One request's append. ``key`` is empty if it has no id."""

    key: str
    records: list[bytes]
    size: int
    streams: str | list[str] | None
    expected: int | dict[str, int] | None

    @classmethod
    def parse(cls, form: JsonForm, key: str | None, body: bytes) -> Appending:
        given, text = decode(body or b"{}", NewRecords), _texts_of(msgspec.json.format(body or b"{}", indent=-1))
        stream: Any = given.stream
        if given.records is UNSET:
            records = [_data_of(form, given, text)]
        elif given.data is UNSET and given.base64 is UNSET:
            records = [_data_of(form, *each) for each in zip(given.records, text.records, strict=True)]
            names = [each.stream or stream for each in given.records]
            stream = names if len(set(names)) > 1 else names[0]
            if stream is names and None in names:
                raise CommandInvalid("only some of the records have a stream", next_step="give each one, or none")
            if isinstance(given.expected, int) and given.stream not in (None, stream):
                raise CommandInvalid("expected is one number, but a record names another stream", next_step=_BY_STREAM)
        else:
            raise CommandInvalid('the body has both "records" and the data of one record')
        if isinstance(given.expected, int) and isinstance(stream, list):
            raise CommandInvalid("expected is one number for several streams", next_step=_BY_STREAM)
        streams, expected, names_size = _destination(stream, given.expected, len(records))
        size = sum(map(len, records))
        if size + max(names_size - _NAMES_BYTES, 0) > APPEND_BYTES_MAX:
            raise TooLarge(f"an append of {size + names_size} bytes; the limit is {APPEND_BYTES_MAX}")
        return cls("" if key is None else _name("Idempotency-Key", key), records, size + names_size, streams, expected)

    def begin(self, sender: Sender, timeout_s: float) -> asyncio.Future[Appended]:
        return sender.append(self.records, self.size, self.key, timeout_s, self.expected, self.streams)

    def response(self, ended: asyncio.Future[Appended]) -> Json | HttpAnswer:
        try:
            result = ended.result()
        except FencepostError as error:
            if error.outcome is Outcome.UNKNOWN:
                error.next_step = _SEND_AGAIN if self.key else _READ_FIRST
            elif isinstance(error, CommandInvalid):
                error.next_step = 'correct the record, or send it as JSON in "data"'
            return log_problem(error)
        if result.status == AppendStatus.CONFLICT:
            return log_problem(OffsetConflict._at(unmet(self.expected, result), result.offset, result.stream))
        if result.status == AppendStatus.ID_REUSED:
            why = f"the Idempotency-Key {self.key!r} belongs to other records, up to offset {result.offset}"
            return log_problem(OperationIdReused(why, next_step="send a new key for new records"))
        # Without a key, only this node's own retry can have been replayed.
        replayed = result.status == AppendStatus.REPLAYED and bool(self.key)
        return Json(AppendReceipt(result.offset, replayed), 200, _REPLAYED if replayed else ())


def _data_of(form: JsonForm, given: NewRecord, text: _Text) -> bytes:
    if (given.data is UNSET) == (given.base64 is UNSET):
        raise CommandInvalid('a record needs either "data" or "base64"', next_step='send {"data": ANY_JSON}')
    try:
        return form.from_json(bytes(text.data)) if given.base64 is UNSET else b64decode(given.base64, validate=True)
    except ValueError as error:
        what = "a record does not fit the log's type of record" if given.base64 is UNSET else "invalid base64"
        raise CommandInvalid(f"{what}: {str(error)[:500]}") from None
