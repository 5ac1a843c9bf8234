"""``Log``: the methods of a log, as its own process has them."""

import os
from collections.abc import Iterable
from dataclasses import dataclass
from typing import Any, overload

from ...api.method import Timed
from ...api.proposals.codec import Codec
from ...api.record_json import JsonForm
from ...api.records import AppendRecords
from ...api.status import LogStatus
from ...base.errors import CommandInvalid, ConfigurationError, TransportError
from ...base.times import Duration, duration_ns
from ...client.log.client import BYTES, LogClient
from ...client.log.reading import Tail
from ...client.log.sending import Sender
from ...machines.applying.error_text import short_text
from ...machines.hosts.interface import MachineHost
from ...outbox.status import Finding
from ..running_node import RunningNode
from .machine import LogMachine
from .queries import Limits
from .reporting import findings_of, status_of
from .service import LogService
lazy from ..node import Node

TIMEOUT_S = 30.0


class Log[T](LogClient[T]):
    """A replicated log in the file ``path``, whose records have the offsets 1, 2, 3 and so on (docs/log.md).

    Give it to a :class:`Node`. While that runs, the methods of :class:`LogClient` work on any node, and from any event
    loop. ``follow`` ends when the node is closed.

    Records are bytes. With ``record_type`` they are values of that type, stored as msgpack, and with ``codec`` whatever
    that encodes. The leader truncates the oldest records once they are older than ``max_age``, or all data together is
    larger than ``max_bytes``. Give every node the same limits.
    """

    @overload
    def __init__(
        self: Log[bytes], path: str | os.PathLike[str], *, max_age: Duration | None = ..., max_bytes: int | None = ...
    ) -> None: ...

    @overload
    def __init__(
        self,
        path: str | os.PathLike[str],
        record_type: type[T],
        *,
        codec: Codec[T] | None = ...,
        max_age: Duration | None = ...,
        max_bytes: int | None = ...,
    ) -> None: ...

    @overload
    def __init__(
        self,
        path: str | os.PathLike[str],
        record_type: Any = ...,
        *,
        codec: Codec[T] | None = ...,
        max_age: Duration | None = ...,
        max_bytes: int | None = ...,
    ) -> None: ...

    def __init__(
        self,
        path: str | os.PathLike[str],
        record_type: Any = bytes,
        *,
        codec: Codec[T] | None = None,
        max_age: Duration | None = None,
        max_bytes: int | None = None,
    ) -> None:
        """No file is touched before the node starts. Raises :class:`ConfigurationError`."""
        self._machine = LogMachine(path)
        super().__init__(Sender(self._ask, TIMEOUT_S, entropy=self._entropy), record_type, codec)
        self._limits = Limits(None if max_age is None else duration_ns(max_age), max_bytes)
        for name, limit in dict[str, object](max_age=self._limits.age_ns, max_bytes=max_bytes).items():
            if limit is not None and not (isinstance(limit, int | float) and limit > 0):
                raise ConfigurationError(f"{name} must be a number above 0", next_step="leave it out for no limit")
        self._service: LogService | None = None
        self._port = _Port(self, JsonForm() if self._codec is BYTES else JsonForm(self._codec, record_type))

    def __str__(self) -> str:
        return str(self._machine)

    def _run_on(self, node: Node[Any, Any], running: RunningNode, host: MachineHost) -> None:
        self._service = LogService(node, running, host, self._machine, self._limits, self._port.form)

    @property
    def _started(self) -> LogService:
        if self._service is None:
            raise ConfigurationError("the log has no running node", next_step="async with Node(settings, log)")
        return self._service

    def _entropy(self, size: int) -> bytes:
        return self._started.entropy(size)

    async def _ask(self, request: Timed[Any], timeout_s: float) -> Any:
        return await self._started.answer(request, timeout_s)

    async def _next_of(self, tail: Tail) -> list[Any]:
        try:
            return await tail.next_page()
        except TransportError:
            if self._started.is_closed:
                return []
            raise

    async def _answer_client(self, request: Timed[Any]) -> Any:
        for append in request.appends if isinstance(request, AppendRecords) else ():
            if isinstance(append.streams, list) and len(append.streams) != len(append.records):
                raise CommandInvalid(f"{len(append.streams)} streams for {len(append.records)} records")
            for record in append.records:
                self._check_record(record)
        return await self._started.answer(request, request.limit_s)

    def _check_record(self, data: bytes) -> None:
        """Refuse a record that the log's codec cannot decode, because it would stop every reader of the log."""
        try:
            self._codec.decode(data)
        except Exception as error:  # A custom codec may raise anything.
            raise CommandInvalid(
                f"a record does not fit the log's type of record: {short_text(error)}",
                next_step="give the client the type or codec that the nodes have; on the command line, give JSON with "
                "--format msgpack, or the exact bytes with --format base64",
            ) from error


@dataclass
class _Port:
    """The ``Records`` of a node, which is assembled before the log has its service."""

    log: Log[Any]
    form: JsonForm

    async def answer(self, request: Timed[Any]) -> Any:
        return await self.log._answer_client(request)

    def status(self, cursors: Iterable[str] = ()) -> LogStatus | None:
        return status_of(self.log._service.deliveries, {*cursors}) if self.log._service else None

    def is_replaced(self, operation_id: str) -> bool:
        positions = self.log._machine.positions
        return positions is not None and positions.is_replaced(operation_id)

    def findings(self) -> Iterable[Finding]:
        return findings_of(self.log._service.deliveries) if self.log._service else ()
