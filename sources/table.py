"""What the relay needs of an outbox table, and what its two implementations share."""

import asyncio
import json
from collections.abc import Callable, Collection, Coroutine, Hashable, Mapping, Sequence
from typing import Any, NamedTuple, Protocol

from ..base.backoff import backoff
from ..base.errors import ConfigurationError, StaleLeader, WrongCluster
from ..base.metadata import BYTES_MAX
from ..outbox.row_errors import RowError, has_error
from ..outbox.sighting import Sighting
from ..outbox.state.codec import PAYLOAD_BYTES_MAX, TIME_NS_MAX
from ..outbox.status import Exposure

BATCH_ROWS = 1000
BATCH_BYTES = 4 << 20
"""A batch ends with the row that reaches this size."""
TEXT_BYTES_MAX = 8 * PAYLOAD_BYTES_MAX
"""The longest payload text that is read from a row.

The limit exceeds the payload limit, because whitespace and escapes make the text longer than the canonical JSON.
"""
METADATA_CHARACTERS_MAX = 8 * BYTES_MAX
"""The longest metadata text. Queries read one more character than this, to detect text that is too long."""
REFUSED_SHOWN = 10
FIRST_ID = -(2**63)
LATEST_S = TIME_NS_MAX // 10**9
"""The latest valid not-before time. A row with a later time is read at once, so that it can be refused."""

ADDED_COLUMNS = ("not_before", "deadline", "metadata")
"""The columns added in 0.3.0."""
SQLITE_ADDED = f"SELECT name FROM pragma_table_info('fencepost_outbox') WHERE lower(name) IN {ADDED_COLUMNS}"
POSTGRES_ADDED = f"""SELECT attname::text FROM pg_attribute
    WHERE attrelid = to_regclass('fencepost_outbox') AND attname IN {ADDED_COLUMNS}"""
"""``SQLITE_ADDED`` and ``POSTGRES_ADDED`` are queries that list which of ``ADDED_COLUMNS`` the table has."""

RETRIED = has_error(RowError.UNDEFINED, RowError.EFFECT_LOST, RowError.LOST_ID)
"""Matches the refusals whose cause lies in the cluster. Each claim clears them, so that those rows are tried again."""
WAS_LATE = has_error(RowError.LATE)
CANCELLATION = ("", "cancel")
"""The resource and the effect of a row that cancels a command.

No resource has an empty name, so a version without cancellations refuses such a row.
"""
CANCELLED = "CANCELLED: "
"""Starts the error of a row whose command an operator has cancelled. Such a row is both command and cancellation."""
IS_CANCELLATION = "(resource = '' AND effect = 'cancel')"
CANCELS = f"({IS_CANCELLATION} OR error LIKE '{CANCELLED}%')"
OWNER_COLUMNS = """\
    id integer PRIMARY KEY CHECK (id = 1),
    cluster text NOT NULL,
    incarnation bigint NOT NULL,
    term bigint NOT NULL"""
STAMP_TYPES = {
    "history": "text NOT NULL DEFAULT ''",
    **dict.fromkeys(("history_incarnation", "serial", "unfinished", "taken"), "bigint NOT NULL DEFAULT 0"),
    "offered": "text NOT NULL DEFAULT '[]'",
}
"""The columns of ``fencepost_source`` that were added in 0.5.0: a :class:`Stamp`, and ``SourceState.offered``."""
STAMP_DEFINITIONS = ",\n".join(f"    {name} {kind}" for name, kind in STAMP_TYPES.items())
STAMP_COLUMNS = ", ".join(list(STAMP_TYPES)[:5])
KEPT_COLUMNS = "id, operation_id, resource, effect, lane, payload, error, created_at, not_before, deadline, metadata"
NOT_DELETED = 2**63 - 1
"""The ``Kept.serial`` of a row that is still in the outbox table, although a log may have taken its command."""
PRUNED_AT_ONCE = 2 * BATCH_ROWS
KEPT_BEFORE = f"""SELECT serial, id, {{}} FROM fencepost_kept
    WHERE serial < $1 AND serial >= $2 AND (serial > $2 OR id > $3) ORDER BY serial, id LIMIT {PRUNED_AT_ONCE}"""
COUNT_KEPT = "SELECT count(*) FROM fencepost_kept WHERE serial > $1"
KEEPING_TABLES = ("fencepost_kept", "fencepost_endings")
ENDINGS = "SELECT serial, endings FROM fencepost_endings WHERE serial > $1 ORDER BY serial LIMIT 64"
KEEP_ENDINGS = """INSERT INTO fencepost_endings (serial, endings)
    SELECT coalesce(max(serial), CAST($1 AS bigint)) + 1, CAST($2 AS text) FROM fencepost_endings WHERE serial > $1"""
PRUNE_ENDINGS = f"""DELETE FROM fencepost_endings WHERE serial <= (SELECT max(serial) FROM
    (SELECT serial FROM fencepost_endings WHERE serial < $1 ORDER BY serial LIMIT {PRUNED_AT_ONCE}) AS oldest)"""
READ_OWNER = "SELECT cluster, incarnation, term FROM fencepost_source"
CLAIM = """INSERT INTO fencepost_source AS s (id, cluster, incarnation, term) VALUES (1, $1, $2, $3)
    ON CONFLICT (id) DO UPDATE SET incarnation = $2, term = $3
    WHERE s.cluster = $1 AND (s.incarnation, s.term) < ($2, $3)"""
LAST_ID = "SELECT coalesce(max(id), 0) FROM fencepost_outbox"
SEIZE = "UPDATE fencepost_source SET cluster = $1, incarnation = $2, term = $3"
REFUSED_COLUMNS = {"operation_id": 256, "resource": 128, "lane": 512, "error": 1000}
"""The columns that are shown for a refused row in addition to its id, each with its maximum length."""


class Owner(NamedTuple):
    """The leader that holds the table's fence. Only this leader may read rows, delete them or store errors in them."""

    cluster: str
    incarnation: int
    term: int

    def check(self, stored: Sequence[Any] | None) -> None:
        if stored is None:
            raise StaleLeader("the claim on the table was deleted")
        if stored[0] != self.cluster:
            raise WrongCluster(f"the table belongs to cluster {stored[0]!r}")
        if tuple(stored) != self:
            raise StaleLeader(f"the table is claimed with token {stored[1]}.{stored[2]}")


class Stamp(NamedTuple):
    """What a source records of the log that it serves (see the package ``agreement``)."""

    history: str = ""
    incarnation: int = 0
    serial: int = 0
    unfinished: int = 0
    taken: int = 0
    """The total number of rows that relays have deleted. The transaction that deletes rows adds their number."""


class SourceState(NamedTuple):
    """The source's side of a comparison."""

    owner: Owner | None = None
    stamp: Stamp = Stamp()
    can_keep: bool = False
    offered: Collection[int] = ()
    """The ids of rows that may have been taken and not deleted. ``Exchange.offer`` says when they are stored."""
    can_keep_endings: bool = False
    """Whether the nodes can use ``fencepost_endings``, which was added in 0.6.0, as well as ``fencepost_kept``."""
    missing: tuple[str, ...] = ()
    ungranted: tuple[str, ...] = ()
    """Those of ``KEEPING_TABLES`` that do not exist, and those that the nodes' role may not use."""

    @classmethod
    def of(
        cls,
        row: Mapping[str, Any] | None,
        *,
        missing: tuple[str, ...] = (),
        ungranted: tuple[str, ...] = (),
    ) -> SourceState:
        """Convert the only row of ``fencepost_source``. ``row`` is None if no leader has claimed the table."""
        owner = Owner(*(row[name] for name in Owner._fields)) if row else None
        stamp, offered = Stamp(), ()
        if row:
            *fields, text = (row[name] for name in STAMP_TYPES)
            stamp, offered = Stamp(*fields), json.loads(text)
        can_keep = KEEPING_TABLES[0] not in missing + ungranted
        return cls(owner, stamp, can_keep, offered, can_keep and not (missing or ungranted), missing, ungranted)


class TableChanged(Exception):
    """The source has to be compared with the log again."""


class TablesTooOld(ConfigurationError):
    """A source's tables have a layout from before 0.5.0. No row is taken from them until they are migrated."""


def check_layout(name: str, is_current: bool) -> None:
    if not is_current:
        raise TablesTooOld(f"source {name!r}: its tables are older than 0.5.0", next_step=how_to_migrate(name))


def check_serial(known: Stamp, stored: int | None) -> None:
    """Raises :class:`TableChanged` if the database was restored since it had the stamp ``known``."""
    if stored is None or stored < known.serial:
        raise TableChanged


class Row(NamedTuple):
    id: int
    version: Hashable
    """A value that changes when the row is edited, or when another row reuses its id."""
    operation_id: str
    resource: str
    effect: str
    lane: str
    payload: str | bytes | None
    """The payload, or None if its text is longer than ``TEXT_BYTES_MAX``."""
    not_before: str | None = None
    deadline: str | None = None
    metadata: str | None = None
    created_s: float = 0.0
    """When the row was inserted. This tells apart two rows to which a restored database has given the same id."""
    was_late: bool = False
    """Whether the row is refused as written after its id's cancellation. Only :meth:`Table.rows_of` finds such rows."""

    @property
    def is_cancellation(self) -> bool:
        return (self.resource, self.effect) == CANCELLATION


class Kept(NamedTuple):
    """A row whose command or cancellation an earlier incarnation may have taken into its log."""

    row: Row
    serial: int
    """The serial of the stamp that was stored when the row was deleted, or ``NOT_DELETED``."""
    error: str | None


class Location(NamedTuple):
    table: str
    """The table's name, with its schema if it has one."""
    skipped_schema: str = ""
    """The first schema of the search path, if the table was found in a later one."""
    migrated: bool = False
    """Whether the table existed, and has now been given the added columns."""
    complete: bool = True
    """False if the stamp's columns or the newer tables are missing, and the database role may not create them."""


class Skipped(NamedTuple):
    """The rows that a read leaves out."""

    paused: Collection[str] = ()
    """All rows of these resources and :func:`qualified` lanes."""
    deferred: Collection[str] = ()
    """The rows of these resources that are due after ``horizon_ns``, but not the later rows of their lanes."""
    horizon_ns: int = 0


class Survey(NamedTuple):
    backlog: int
    oldest_s: float
    """The longest time that a row has been due."""
    refused: int
    scheduled: int
    next_due_s: float | None
    first_ready: int | None
    refused_rows: Sequence[Sequence[Any]]


def qualified(resource: str, name: str) -> str:
    """Join a resource name and a lane or effect name with a line break, which valid names never contain."""
    return f"{resource}\n{name}"


def decode_text(data: bytes) -> str:
    """Decode UTF-8 without raising, so that invalid text fails only its own row and not the whole read."""
    return data.decode("utf-8", "surrogateescape")


def _select_shown(text: str) -> str:
    columns = (text.format(f"substr(CAST({name} AS text), 1, {length})") for name, length in REFUSED_COLUMNS.items())
    return f"SELECT id, {', '.join(columns)} FROM fencepost_outbox"


def read_refused(text: str) -> str:
    """The SQL that lists the oldest outbox rows which the cluster has refused to accept as commands.

    ``text`` is a format string, such as ``"{}"``, that wraps each column in the database's conversion for reading text.
    """
    return f"{_select_shown(text)} WHERE error IS NOT NULL ORDER BY id LIMIT {REFUSED_SHOWN}"


def read_by_operation_id(text: str) -> str:
    """The query of :meth:`Table.find`. ``text`` is as for :func:`read_refused`."""
    return f"""WITH wanted AS (SELECT id, resource, lane FROM fencepost_outbox
            WHERE CAST(operation_id AS text) = $1 AND NOT {IS_CANCELLATION} ORDER BY id LIMIT 1)
        {_select_shown(text)} WHERE id IN (SELECT id FROM wanted UNION ALL
            SELECT min(r.id + 0) FROM fencepost_outbox r JOIN wanted w ON r.resource = w.resource AND r.lane = w.lane
            WHERE r.error IS NOT NULL AND r.lane <> '' AND r.id < w.id) ORDER BY id DESC"""


def count_rows(ready: str, due: str, created: str, now: str) -> str:
    """The SQL for the numbers of a :class:`Survey`. The last three arguments are expressions for Unix seconds."""
    # The LIMIT keeps the database from inlining the subquery, which would compute ``due`` again for each use.
    later = f"error IS NULL AND due BETWEEN {now} AND {LATEST_S}"
    return f"""SELECT count(*),
        coalesce({now} - min(CASE WHEN due > {created} THEN due ELSE {created} END) FILTER (WHERE NOT ({later})), 0),
        count(error), count(*) FILTER (WHERE {later}), min(due) FILTER (WHERE {later}),
        (SELECT id FROM fencepost_outbox o WHERE {ready} ORDER BY id LIMIT 1)
    FROM (SELECT error, created_at, coalesce({due}, 0) AS due FROM fencepost_outbox LIMIT {2**62}) AS times"""


def needs_migration(name: str, added: Sequence[Sequence[Any]]) -> bool:
    """Whether the table lacks ``ADDED_COLUMNS``. ``added`` has one row for each of those columns that exists.

    Raises :class:`ConfigurationError` if the table has only some of the columns.
    """
    if 0 < len(added) < len(ADDED_COLUMNS):
        raise ConfigurationError(
            f"source {name!r}: fencepost_outbox has its own column {added[0][0]}, which a migration would put to use",
            next_step=f"rename it and repeat this, or add the rest of {', '.join(ADDED_COLUMNS)} yourself",
        )
    return not added


def not_initialised(name: str, why: object) -> ConfigurationError:
    return ConfigurationError(f"source {name!r}: {why}", next_step=how_to_create(name))


def how_to_create(name: str) -> str:
    return (
        "apply your migrations, start with create_tables=True, or for nodes with a configuration file run  "
        f"fencepost source init {name} --config FILE"
    )


def how_to_migrate(name: str) -> str:
    return (
        "run Django's migration, autogenerate Alembic's with add_tables(metadata, version=4), "
        "start with create_tables=True, or for nodes with a configuration file run  "
        f"fencepost source init {name} --config FILE"
    )


class Table(Protocol):
    """One connection to an outbox table, for one task at a time. Failures raise a ``FencepostError``.

    A row is *ready* if it has no error, no earlier row of its lane has one, and it is not ``skipped``.
    """

    poll_s: float
    stamp: Stamp
    """The stored stamp, as of the latest :meth:`claim` or :meth:`settle`."""
    server: str
    """The server of the latest :meth:`claim`, if the database has one. A read on another raises ``TableChanged``."""

    async def addressed_server(self) -> str:
        """The server that answers.

        After ``close``, this reconnects, and so finds the server that has the address now.
        """

    def follow(self, server: str) -> None:
        """Drop the connection unless it leads to ``server``, even during a call. Another task may call this."""

    async def create(self, schema: str = "") -> Location:
        """Create or migrate the tables: in ``schema`` if it is given, otherwise wherever the source looks."""

    async def sight(self, *, watch: bool) -> Sighting:
        """Which database this is, and with ``watch`` who uses it. Writes nothing. A drill calls this first."""

    async def reads(self) -> int | None:
        """How often anybody has read the table's claim, as a relay does at every poll. None if that is not counted."""

    async def now_ns(self) -> int:
        """The time on the clock that gives rows their ``created_s``."""

    async def owner(self) -> Owner | None:
        """The leader that claimed the table last, if any."""

    async def clear(self, table: str) -> None:
        """Delete all rows of ``fencepost_outbox`` or ``fencepost_source``, in a test's database."""

    async def state(self) -> SourceState:
        """Read the table's owner and stamp. Works without calling :meth:`claim` first."""

    async def look(self) -> SourceState:
        """Like :meth:`state`, but sure to write nothing. :meth:`endings` then works without a claim."""

    async def unrefused(self, after: int) -> list[Row]:
        """Scan for the next batch of rows that have no error, after the row ``after``. Works without a claim."""

    async def claim(self, owner: Owner, effects: Collection[str], compared: SourceState | None = None) -> None:
        """Raise the fence, and clear the ``RETRIED`` errors of the rows whose effect is among ``effects``.

        ``compared`` is the state that was compared with the log. Its owner is replaced even if it has a higher token.
        Raises :class:`TableChanged` if the table no longer has that state.
        """

    async def read(self, skipped: Skipped) -> tuple[list[Row], bool]:
        """The next ready rows in id order, and whether there may be more.

        A read may omit rows that an earlier read returned or skipped. It must include rows whose transaction committed
        late, and rows of lanes whose refused row has been repaired.
        """

    async def cancellations(self, *, again: bool) -> Sequence[Sequence[Any]]:
        """The row id, the operation id and the error of every cancellation, wherever it is in the table.

        Unless ``again`` is true, cancellations that an earlier call returned may be omitted, which saves a scan.
        """

    async def first_ids(self, lanes: Collection[str], besides: Collection[int]) -> dict[str, int]:
        """Scan for the lowest id in these lanes that is not in ``besides``, by :func:`qualified` lane."""

    async def created(self, row_ids: Collection[int]) -> dict[tuple[int, str], float]:
        """``Row.created_s`` by row id and operation id. Missing rows are left out. Works without :meth:`claim`."""

    def rewind(self) -> None:
        """Make the next read start at the first row."""

    async def settle(
        self, done: Sequence[Row], refused: Sequence[tuple[Row, str]], stamp: Stamp | None = None, *, keep: bool = False
    ) -> set[int]:
        """Delete rows and store errors, skipping rows that are locked or have changed. Returns the affected ids.

        The transaction that deletes also stores ``stamp``, and with ``keep`` copies the rows to ``fencepost_kept``.
        """

    async def rename(self, rows: Sequence[tuple[Row, str, str | None]]) -> set[int]:
        """Give each row a new operation id and error, unless it is locked or has changed. Returns the affected ids."""

    async def offer(self, row_ids: Collection[int], *, insist: bool) -> None:
        """Store ``SourceState.offered``. Unless ``insist`` is set, a locked SQLite database is left as it is."""

    async def kept(self, since: int, offered: Collection[int], after: Kept | None) -> list[Kept]:
        """The next batch, in id order, of the rows kept after the stamp ``since`` and the ready ``offered`` ones."""

    async def keep_endings(self, text: str, time_ns: int) -> bool:
        """Store encoded endings under a new serial above ``time_ns``. Returns False if the database is locked."""

    async def endings(self, after: int) -> Sequence[Sequence[Any]]:
        """The next batch of (serial, encoded endings), in order. Empty if :meth:`claim` found no usable table."""

    async def count_kept(self, since: int) -> int:
        """How many rows were kept after the stamp ``since``. Works without a claim."""

    async def kept_before(self, before: int, after: tuple[int, int]) -> Sequence[Sequence[Any]]:
        """The next (serial, id, operation id) of the kept rows whose serials are below ``before``, in that order."""

    async def prune_rows(self, rows: Sequence[tuple[int, int]]) -> bool:
        """Delete the kept rows with these (serial, id), which are sorted. Returns False if the database is locked."""

    async def prune_endings(self, before: int) -> bool:
        """Delete some endings with serials below ``before``. Returns True if more may be left."""

    async def wait(self, empty_reads: int) -> None:
        """Pause until it is worth reading again, after this many consecutive empty reads."""

    def wake(self) -> None:
        """End the :meth:`wait` that follows the latest read."""

    async def survey(self, skipped: Skipped, now_ns: int) -> Survey:
        """Scan the whole table to count its rows. Works without calling :meth:`claim` first."""

    async def unread_tables(self, owner: Owner) -> Sequence[str]:
        """The names of the database's other outbox tables that have rows, and that no node reads."""

    async def exposures(self) -> Sequence[Exposure]:
        """The ways in which a role can gain another's rights through the ledger or the guards in this database."""

    async def find(self, operation_id: str) -> Sequence[Sequence[Any]]:
        """The first row with this operation id, then the first refused row ahead of it in its lane, if they exist.

        Each result has the row's id and ``REFUSED_COLUMNS``. Scans the table, and works without :meth:`claim`.
        """

    async def rows_of(self, owner: Owner, operation_ids: Collection[str], after: int = FIRST_ID) -> list[Row]:
        """Scan for the next batch of rows with these operation ids, ready or not, after the row ``after``.

        :meth:`settle` then acts as ``owner``.
        """

    async def close(self) -> None: ...


async def run_on[T](loop: asyncio.AbstractEventLoop, work: Callable[..., Coroutine[Any, Any, T]], *arguments: Any) -> T:
    """Let the relay's thread wait for work on the node's loop."""
    return await asyncio.wrap_future(asyncio.run_coroutine_threadsafe(work(*arguments), loop))


def poll_delay_s(empty_reads: int, poll_s: float) -> float:
    """The delay before the next read. The delay is short just after rows were found, and grows up to ``poll_s``."""
    return backoff(0.001, poll_s, empty_reads)
