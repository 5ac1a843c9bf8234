"""An S3 object as a ``fenced`` resource. It holds the ledger and the values, and is replaced as a whole.

With several objects, a deposed leader would be stopped only at those that its successor had already written.
"""

import asyncio
import secrets
import time
from collections.abc import Mapping, Sequence
from typing import Any, ClassVar

import msgspec

from ...base.errors import ConfigurationError, ResourceUnavailable
from ...base.logs import get_logger
from ...base.token import FencingToken
from ...base.values import InvalidValue
from ...outbox.first_use import FirstUse
from ...outbox.resource import Attempt, AttemptOutcome, Guarantee, QueryResult
from ..common.errors import unsafe_target
from ..common.ledger.bounded_adapter import BoundedAdapter, Change
from ..common.ledger.bounded_ledger import BoundedLedger
from ..common.ledger.compare_and_set import CompareAndSet
from ..common.ledger.query import UNKNOWN
from ..common.ledger.records import StoredFence
from ..common.outcomes import failed, succeeded, unknown_effect, waits
from ..common.templates.template import NotBindable
from .effect import Step, run_all
from .object import S3Object
lazy from .settings import Settings

FORMAT = 1
RECORD_BYTES = 300
"""The approximate size of a command's record."""

_log = get_logger(__name__)


class _Stored(msgspec.Struct, forbid_unknown_fields=True):
    format: int
    revision: int
    writer: str
    """Together with ``revision``, this field makes the content of every write unique, so that no ETag repeats."""
    ledger: Any
    values: dict[str, msgspec.Raw]
    """The user's values. They stay raw JSON, so that a command cannot alter or fail on a value that it does not use."""


class S3Resource(BoundedAdapter):
    """A resource of kind ``s3``."""

    kind: ClassVar[str] = "s3"
    no_modes = (
        "a write by another program replaces the object, including its fence and counts",
        "in the bucket policy, grant s3:PutObject and s3:DeleteObject on the object only to the nodes' role",
    )

    def __init__(self, settings: Settings, cluster_id: str, environment: Mapping[str, str]) -> None:
        super().__init__(settings.name, settings.effects, cluster_id, settings.batch_limit, time.time_ns)
        self._settings = settings
        place, credentials = settings.access(environment)
        self._address = f"{place.endpoint} {place.region} {place.bucket} {place.key}"
        self._steps = {name: settings.compile(name, effect) for name, effect in settings.effects.items()}
        self._object = S3Object(self.name, place, credentials, settings.connect_timeout_ns, settings.answer_timeout_ns)
        self._document = CompareAndSet(self._object)
        self._first_use = FirstUse(self.name, Guarantee.FENCED, Guarantee.KEYED)
        self._writer = secrets.token_hex(8)
        self._lock = asyncio.Lock()

    @property
    def guarantee_reason(self) -> str:
        return self._object.shortfall

    async def open(self) -> None:
        """Connect and test the store. Raises :class:`ConfigurationError` if it ignores the conditions of writes."""
        async with self._lock:
            await self._object.client.open()
            await self._object.test()
            if self.guarantee_reason and not self._settings.allow_keyed:
                self._object.tested = False  # The next try notices an upgrade of the store.
                raise unsafe_target(
                    self.name, f"bucket {self._settings.bucket}", self.guarantee_reason, "upgrade the store"
                )
        if self._first_use.needs_fence and await self._read_fence() is None:
            raise self._first_use.refusal(f"its object in the bucket {self._settings.bucket} is missing")

    async def close(self) -> None:
        async with self._lock:
            await self._object.client.close()

    async def query(self, attempt: Attempt) -> QueryResult:
        ledger = await self._ledger()
        claimed = self._claimed.held(ledger.fence)
        return UNKNOWN if claimed is None else ledger.find(attempt, claimed)

    async def release(self, token: FencingToken, holder: str, owner: str) -> bool:
        return await self._change(
            token, holder, lambda ledger, _: ledger.release(self._cluster_id, token, holder, owner, self._time_ns())
        )

    async def _read_fence(self) -> StoredFence | None:
        return (await self._ledger()).fence

    async def _ledger(self) -> BoundedLedger:
        async with self._lock:
            return read_object(self.name, self._settings.kept, (await self._object.read()).data)[1]

    async def _change[T](self, token: FencingToken, holder: str, change: Change[T]) -> T:
        def decide(data: bytes | None) -> tuple[bytes | None, T]:
            stored, ledger = read_object(self.name, self._settings.kept, data)
            answer = change(
                ledger, _Batch(stored, self._steps, self._settings.object_bytes_max - len(data or b"")).apply
            )
            if not ledger.changed:
                return None, answer
            after = _Stored(FORMAT, stored.revision + 1, self._writer, ledger.to_builtins(), stored.values)
            return msgspec.json.encode(after), answer

        async with self._lock:
            return await self._document.change(decide, f"resource {self.name!r}: the object")

    async def _record_refusal(self, token: FencingToken, holder: str, operations: list[str], code: str) -> None:
        now_ns = self._time_ns()
        try:
            await self._change(token, holder, lambda ledger, _: ledger.refuse(token, holder, operations, code, now_ns))
        except (ResourceUnavailable, ConfigurationError) as reason:
            _log.warning("refusal_not_recorded", resource=self.name, reason=reason)


class _Batch:
    """The user's values in the S3 object, while one batch of commands is applied to them."""

    def __init__(self, stored: _Stored, steps: Mapping[str, Sequence[Step]], room: int) -> None:
        self._stored = stored
        self._steps = steps
        self._room = room

    def apply(self, attempt: Attempt) -> AttemptOutcome:
        steps = self._steps.get(attempt.effect)
        if steps is None:
            return unknown_effect(attempt)
        growing = sum(step.grows for step in steps)
        # Estimate how much the command enlarges the object. A step may store only part of the payload.
        needed = growing and len(attempt.payload) * growing + RECORD_BYTES
        if growing and needed > self._room:
            return waits("the object is full (object_max): let other commands delete values, or raise the limit")
        try:
            self._stored.values, result = run_all(steps, self._stored.values, attempt)
        except (NotBindable, InvalidValue) as reason:
            return failed(reason)
        self._room -= needed
        return succeeded(result)


def read_object(name: str, kept: int, data: bytes | None) -> tuple[_Stored, BoundedLedger]:
    """Decode the S3 object.

    Raises :class:`ConfigurationError` if fencepost did not write the object, or its format is unknown.
    """
    try:
        stored = _Stored(FORMAT, 0, "", None, {}) if data is None else msgspec.json.decode(data, type=_Stored)
        if stored.format != FORMAT:
            raise ValueError(f"its format is {stored.format}, and this version writes {FORMAT}")
        return stored, BoundedLedger(name, kept, stored.ledger)
    except ValueError as error:  # msgspec's errors are ValueErrors too.
        raise ConfigurationError(
            f"resource {name!r}: its object cannot be read: {error}",
            next_step="give the resource an unused key, or restore the object from the bucket's versions",
        ) from error
