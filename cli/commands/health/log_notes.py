"""What ``status`` and ``check health`` report of a ``Log``: its offsets and size, and how far its consumers are."""

from collections.abc import Iterator, Sequence

from ....api.findings import best_informed
from ....api.status import CursorStatus, DeliveryStatus, LogStatus, Status
from .status_notes import size_text

CURSORS_SHOWN_MAX = 10
"""The table lists this many cursors. The JSON has all that the node has sent."""
COLUMNS = ("log first", "log last", "log bytes", "cursor lag max", "delivery lag max")
"""The names of a node's ``figures``, which TSV needs because it has only the rows."""


def log_of(nodes: Sequence[Status]) -> LogStatus | None:
    """The leader may lack the log, as it may lack any machine."""
    knowing = [each for each in nodes if each.log]
    return best_informed(knowing).log if knowing else None


def figures(log: LogStatus | None) -> dict[str, int | None]:
    keys = [each.replace(" ", "_") for each in COLUMNS]
    if log is None:
        return dict.fromkeys(keys)
    lags = (max((each.lag for each in named.values()), default=0) for named in (log.cursors, log.deliveries))
    return dict(zip(keys, (log.first, log.last, log.size_bytes, *lags), strict=True))


def lines(log: LogStatus) -> Iterator[str]:
    records = f"offsets {log.first} to {log.last}" if log.first <= log.last else f"empty, next offset {log.first}"
    full = "; it is full, and refuses appends" if log.is_full else ""
    yield f"log: {records}, {size_text(log.size_bytes)}{full}"
    yield from (f"  delivery {name}: {delivery_text(each)}" for name, each in sorted(log.deliveries.items()))
    worst = sorted(log.cursors.items(), key=lambda item: (-item[1].lost, not item[1].restored, -item[1].lag, item[0]))
    shown = worst[:CURSORS_SHOWN_MAX]
    yield from (f"  cursor {name!r}: {cursor_text(each)}" for name, each in shown)
    if (more := log.cursor_count - len(shown)) > 0:
        yield f"  and {more:,} more:  fencepost cursor list"


def cursor_text(cursor: CursorStatus) -> str:
    stream = f" in stream {cursor.stream!r}" if cursor.stream else ""
    lost = f", of which {cursor.lost:,} lost" if cursor.lost else ""
    return f"at offset {cursor.offset}, lag {cursor.lag:,}{stream}{lost}{_restored(cursor)}"


def delivery_text(delivery: DeliveryStatus) -> str:
    unfinished = f", of which {delivery.unfinished:,} submitted" if delivery.unfinished else ""
    target = f"to {delivery.resource}/{delivery.effect}" if delivery.resource else "not declared"
    return f"{target}, at offset {delivery.offset}, lag {delivery.lag:,}{unfinished}{_restored(delivery)}"


def _restored(consumer: CursorStatus | DeliveryStatus) -> str:
    return "; restored, and waits to be confirmed" if consumer.restored else ""
