"""One delivery under one leader: it reads records, submits their commands, and then saves how far it has got.

A later leader begins again at the saved offset. The commands that it submits a second time have the same ids, so they
are repeats. A batch is one frame, of which a change of leader can lose only the end, so each stream keeps its order.
"""

import asyncio
from base64 import b64encode
from functools import partial

from msgspec import json

from ...api.local_connection import LocalConnection
from ...api.records import StoredRecord
from ...base.errors import CommandInvalid, FencepostError, OperationIdExpired, OperationIdReused, TransportError
from ...base.logs import get_logger
from ...outbox.requests import AnswerStatus, Wait
from ...outbox.state.backlog import load_of
from ...outbox.state.codec import Command, check_sizes, encode
from ...outbox.state.delivery_ids import id_parts
from ...server.config.deliveries import DeliverySettings
from .changes import Advance
from .delivery_rows import Delivery
from .open_commands import end_earlier_rounds, open_commands, open_tables
from .queries import to_deliver
lazy from .deliveries import Deliveries

_LOG = get_logger("fencepost.embedding")

READ_AHEAD = 5000
"""The most load that a delivery's open commands may have. The rest of its backlog stays on disk."""
BATCH_RECORDS = 256
"""Converting more at once would delay the node's other work."""
SAVE_EVERY_S = 0.1
PAUSE_S_MIN, PAUSE_S_MAX = 0.005, 0.2

_PASSED = OperationIdReused.code, OperationIdExpired.code
"""The cluster has had a command for the record, which was for another effect or is forgotten."""


class Deliverer:
    """Runs until it is cancelled, which must happen when the leader's term or the delivery's settings change."""

    def __init__(self, site: Deliveries, name: str, settings: DeliverySettings) -> None:
        self._site, self._server, self.name, self.settings = site, site.server, name, settings
        self.round: int | None = None
        """The round for which the leftovers of earlier ones are cleared."""
        self.offset = self.cancelled = 0
        self.moved_ns: int | None = self._server.loop.now()
        """When it last got further, or had nothing to do. None while it waits for a record."""
        self.obstacle: tuple[int, str] | None = None
        """The offset of a record that cannot become a command, and why."""
        self.trouble = ""
        self._open: dict[int, int] = {}
        """The loads of the commands that were open at the last look, by index."""
        self._load = 0
        self._is_unsaved = asyncio.Event()
        self._connection = LocalConnection(self._server.service, asyncio.get_running_loop())
        self._server.submissions.receipts[self._connection] = {}  # A refusal then counts as waiting, as a row's does.

    async def run(self) -> None:
        saving, pause_s = asyncio.create_task(self._keep_saving(), name="fencepost-delivery-offset"), PAUSE_S_MIN
        try:
            while not self._site.watch.ended:
                try:
                    has_moved = await self._step()
                except Exception as error:  # A delivery must outlast any trouble. Health reports one that lasts.
                    trouble = error.message if isinstance(error, FencepostError) else type(error).__name__
                    if not isinstance(error, FencepostError) and trouble != self.trouble:
                        _LOG.error("delivery_failed", delivery=self.name, exc_info=error)
                    has_moved, self.trouble = False, trouble
                if has_moved:
                    self.moved_ns, self.trouble, pause_s = self._server.loop.now(), "", PAUSE_S_MIN
                else:
                    await asyncio.sleep(pause_s)
                    pause_s = min(2 * pause_s, PAUSE_S_MAX)
        finally:
            saving.cancel()
            self._connection.close(TransportError("the delivery has stopped"))

    async def _step(self) -> bool:
        site, server, resource = self._site, self._server, self.settings.resource
        row = site.rows.get(self.name)
        if row is None or row.incarnation < site.incarnation or server.effects.acting is None:
            return False
        if row.round != self.round:
            await self._begin_round(row)
        if row.offset > self.offset:  # An operator has skipped a record.
            self.offset, self.obstacle = row.offset, None
        if self.offset >= site.last:
            self.moved_ns = None
            await site.watch.entries_applied()
            return True
        if server.hold.hold or resource in server.applier.cluster.pauses:
            self.moved_ns = server.loop.now()
            return False
        if self.obstacle or min(self._room()) <= 0:
            return False
        query = partial(to_deliver, self.offset + 1, BATCH_RECORDS, site.incarnation)
        records, earlier_ns = await site.node.read(query, consistency="stale")
        # An earlier incarnation may have delivered these records after the backup, unless this one began the round.
        not_before_ns = earlier_ns if row.round_incarnation < site.incarnation else 0
        batch, through = self._convert(records, not_before_ns, *self._room())  # Others may have taken room meanwhile.
        before, self.offset = self.offset, await self._submit(batch, through)
        self._is_unsaved.set()
        return self.offset > before

    async def _begin_round(self, row: Delivery) -> None:
        self.cancelled = await end_earlier_rounds(self._connection, self._server.machine, self.name, row)
        own = open_commands(self._server.machine, self.settings.resource, self.name)
        self._open = {each.index: load_of(len(each.payload)) for each in own}
        self._load = sum(self._open.values())
        self.round, self.offset, self.obstacle = row.round, row.offset, None

    def _room(self) -> tuple[int, int, int]:
        """The load, the commands and the bytes that may be submitted now."""
        admission, resource = self._server.submissions.admission, self.settings.resource
        if admission.limits(resource) is None or admission.full_target((resource, self.settings.effect)):
            return 0, 0, 0
        if self._load > READ_AHEAD - BATCH_RECORDS:
            pending, dead = open_tables(self._server.machine, resource)
            self._open = {at: load for at, load in self._open.items() if at in pending or at in dead}
            self._load = sum(self._open.values())
        return READ_AHEAD - self._load, *admission.room_in_first_half(resource)

    @property
    def waits_for_operator(self) -> bool:
        """Whether it reads no further, and none of its commands can end by itself."""
        pending = self._server.machine.pending.get(self.settings.resource, {})
        return self._load >= READ_AHEAD and pending.keys().isdisjoint(self._open)

    def _convert(
        self, records: list[StoredRecord], not_before_ns: int, load: int, commands: int, size: int
    ) -> tuple[list[tuple[int, Command]], int]:
        """The commands that fit into the room, with their offsets, and the last offset that they cover."""
        settings, (before, after) = self.settings, id_parts(self.name, self.round or 0)
        batch, through = list[tuple[int, Command]](), self.offset
        for record in records:
            if record.stream.startswith(settings.prefix):
                if load <= 0 or size <= 0 or len(batch) >= commands:
                    break
                key = record.key
                try:
                    payload, lane = self._payload(record, key), record.stream or self.name
                    names = before + key + after, settings.resource, settings.effect, lane
                    check_sizes(command := Command(*names, payload, not_before_ns))
                except (ValueError, CommandInvalid) as error:
                    # A codec's error may quote the record, so its text is left out.
                    why = error.message if isinstance(error, CommandInvalid) else "it has no JSON form"
                    self.obstacle = record.offset, why
                    break
                batch.append((record.offset, command))
                load, size = load - load_of(len(payload)), size - len(payload)
            through = record.offset
        return batch, through

    def _payload(self, record: StoredRecord, key: str) -> bytes:
        form = self._site.form
        try:
            is_json = self.settings.format == "json"
            data = b'"data":' + (form.to_json(record.data) if is_json else b'"%b"' % b64encode(record.data))
        except ValueError:
            if form.is_typed:
                raise
            data = b'"base64":"%b"' % b64encode(record.data)  # Without ``data``, SQL fails and does not read nulls.
        fields = data, key.encode(), record.offset, json.encode(record.stream or None), record.time_ns, record.version
        return b'{%b,"key":"%b","offset":%d,"stream":%b,"time_ns":%d,"version":%d}' % fields

    async def _submit(self, batch: list[tuple[int, Command]], through: int) -> int:
        """Returns the offset up to which all commands are committed."""
        sent = [self._connection.submit(encode(command), Wait.COMMITTED) for _, command in batch]
        self._connection.flush()
        try:
            answers = [await each for each in sent]
        except asyncio.CancelledError:
            for each in sent:
                each.cancel()  # Otherwise asyncio would log the error that each gets when the connection closes.
            raise
        for (offset, command), answer in zip(batch, answers, strict=True):
            if answer.status != AnswerStatus.DONE and answer.code not in _PASSED:
                through, self.trouble, self.obstacle = min(through, offset - 1), answer.detail or answer.code, None
            elif answer.index and answer.index not in self._open:
                self._open[answer.index] = load = load_of(len(command.payload))
                self._load += load
        return through

    async def _keep_saving(self) -> None:
        while True:
            await self._is_unsaved.wait()
            self._is_unsaved.clear()
            try:
                if (row := self._site.rows.get(self.name)) and row.round == self.round and row.offset < self.offset:
                    await self._site.node.propose(Advance(self.name, row.round, self.offset))
            except FencepostError:
                self._is_unsaved.set()
            await asyncio.sleep(SAVE_EVERY_S)
