"""A persistence module for the `eventsourcing` package. Each aggregate is a stream of a Log."""

from collections.abc import Sequence
from typing import Any, NoReturn
from uuid import UUID

from eventsourcing import persistence as es
from msgspec import Struct

from fencepost import OffsetConflict, Record, SyncClient, SyncLog

PAGE = 500


class Event(Struct, array_like=True):
    application: str
    id: str
    is_uuid: bool
    version: int
    topic: str
    state: bytes

    def fields(self) -> tuple[UUID | str, int, str, bytes]:
        return UUID(self.id) if self.is_uuid else self.id, self.version, self.topic, self.state


def unsupported(what: str) -> NoReturn:
    raise es.NotSupportedError(f"log_store does not support {what}")


class AggregateRecorder(es.AggregateRecorder):
    def __init__(self, log: SyncLog[Event], application: str) -> None:
        self.log, self.application = log, application

    def stream(self, originator_id: UUID | str) -> str:
        return f"{self.application}/{originator_id}"

    def newest(self, stream: str) -> Record[Event] | None:
        return next(iter(self.log.read(stream=stream, backwards=True, limit=1)), None)

    def append(self, stored_events: Sequence[es.StoredEvent]) -> list[int]:
        events, streams, expected, allowed = list[Event](), list[str](), dict[str, int](), dict[str, list[int]]()
        for each in stored_events:
            id, version, stream = each.originator_id, each.originator_version, self.stream(each.originator_id)
            if stream not in expected:
                last = self.newest(stream)
                expected[stream], allowed[stream] = (last.version, [last.data.version + 1]) if last else (0, [0, 1])
            if version not in allowed[stream]:
                raise es.IntegrityError(f"the next version of {stream} must be in {allowed[stream]}, and not {version}")
            allowed[stream] = [version + 1]
            events.append(Event(self.application, str(id), isinstance(id, UUID), version, each.topic, each.state))
            streams.append(stream)
        try:
            offset = self.log.append(*events, stream=streams, expected=expected) if events else 0
        except OffsetConflict as conflict:
            raise es.IntegrityError(conflict.message) from conflict
        return list(range(offset + 1 - len(events), offset + 1))

    def insert_events(self, stored_events: Sequence[es.StoredEvent], **kwargs: Any) -> Sequence[int] | None:
        self.append(stored_events)
        return None

    def select_events(
        self,
        originator_id: UUID | str,
        *,
        gt: int | None = None,
        lte: int | None = None,
        desc: bool = False,
        limit: int | None = None,
    ) -> list[es.StoredEvent]:
        # With an explicit start, a truncated history raises RecordsTruncated instead of looking complete.
        stream, shift = self.stream(originator_id), 0
        if gt is not None or lte is not None:
            if not (first := self.log.read(1, 1, stream=stream)):
                return []
            shift = 1 - first[0].data.version  # A stream counts from 1, and an aggregate from 0 or 1.
        start = 1 if gt is None else max(gt + 1 + shift, 1)
        end = None if lte is None else max(lte + shift, start - 1)
        records = self.log.read(start, limit, stream=stream, end=end, backwards=desc)
        return [es.StoredEvent(*record.data.fields()) for record in records]


class ApplicationRecorder(AggregateRecorder, es.ApplicationRecorder):
    """A notification's id is its offset. If several applications share the log, each sees gaps."""

    def insert_events(self, stored_events: Sequence[es.StoredEvent], **kwargs: Any) -> Sequence[int]:
        return self.append(stored_events)

    def select_notifications(
        self,
        start: int | None,
        limit: int,
        stop: int | None = None,
        topics: Sequence[str] = (),
        *,
        inclusive_of_start: bool = True,
    ) -> list[es.Notification]:
        found, offset, size = list[es.Notification](), max((start or 0) + (not inclusive_of_start), 1), limit
        while len(found) < limit and (page := self.log.read(offset, size, end=stop)):
            ours = (each for each in page if each.data.application == self.application)
            found += [es.Notification(*r.data.fields(), r.offset) for r in ours if not topics or r.data.topic in topics]
            offset, size = page[-1].offset + 1, PAGE
        return found[:limit]

    def max_notification_id(self) -> int | None:
        pages = (self.log.read(end=end, limit=PAGE, backwards=True) for end in range(self.log.info().last, 0, -PAGE))
        return next((each.offset for page in pages for each in page if each.data.application == self.application), None)

    def subscribe(self, gt: int | None = None, topics: Sequence[str] = ()) -> NoReturn:
        unsupported("subscriptions")


class Factory(es.InfrastructureFactory[es.TrackingRecorder]):
    def __init__(self, env: Any) -> None:
        super().__init__(env)
        endpoints = self.env.get("FENCEPOST_ENDPOINTS")
        self.client = SyncClient(endpoints.split(",") if endpoints else None)

    def aggregate_recorder(self, purpose: str = "events") -> AggregateRecorder:
        if purpose != "events":  # Snapshots have versions with gaps and in any order, which a stream cannot have.
            unsupported(purpose)
        return AggregateRecorder(self.client.log(Event), self.env.name)

    def application_recorder(self) -> ApplicationRecorder:
        return ApplicationRecorder(self.client.log(Event), self.env.name)

    def tracking_recorder(self, tracking_recorder_class: object = None) -> NoReturn:
        unsupported("tracking")

    def process_recorder(self) -> NoReturn:
        unsupported("tracking")

    def close(self) -> None:
        self.client.close()
