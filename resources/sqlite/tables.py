"""The ledger tables. They share transactions with the protected data, and must be restored together with it."""

from .multi_insert import MultiInsert

TABLE_PREFIX = "fencepost_"

SCHEMA_VERSION = 1
"""The ledger's format version until a fence mode is set. After that it is ``guard.FORMAT``."""

SCHEMA = (
    """CREATE TABLE IF NOT EXISTS fencepost_fence (
        resource TEXT PRIMARY KEY,
        cluster TEXT NOT NULL,
        incarnation INTEGER NOT NULL,
        term INTEGER NOT NULL,
        holder TEXT NOT NULL
    ) WITHOUT ROWID""",
    # Every claim, so that an audit can tell which token was current for each command.
    """CREATE TABLE IF NOT EXISTS fencepost_claims (
        sequence INTEGER PRIMARY KEY,
        resource TEXT NOT NULL,
        incarnation INTEGER NOT NULL,
        term INTEGER NOT NULL,
        holder TEXT NOT NULL,
        accepted_before INTEGER NOT NULL,
        claimed_ns INTEGER NOT NULL
    )""",
    # One row per applied command. `accepted` is the rowid, so it numbers the commands in order of application.
    """CREATE TABLE IF NOT EXISTS fencepost_operations (
        accepted INTEGER PRIMARY KEY,
        resource TEXT NOT NULL,
        operation_id TEXT NOT NULL,
        digest BLOB NOT NULL,
        effect TEXT NOT NULL,
        lane TEXT NOT NULL,
        log_index INTEGER NOT NULL,
        incarnation INTEGER NOT NULL,
        term INTEGER NOT NULL,
        holder TEXT NOT NULL,
        attempt INTEGER NOT NULL,
        result BLOB NOT NULL,
        applied_ns INTEGER NOT NULL
    )""",
    # A second line of defence: the unique index rejects a repeated operation id even if the lookup missed it.
    """CREATE UNIQUE INDEX IF NOT EXISTS fencepost_operations_by_id
        ON fencepost_operations (operation_id, resource)""",
    # The log position of each lane's latest applied command. Indexes are comparable only within one incarnation.
    """CREATE TABLE IF NOT EXISTS fencepost_lanes (
        resource TEXT NOT NULL,
        lane TEXT NOT NULL,
        incarnation INTEGER NOT NULL,
        log_index INTEGER NOT NULL,
        PRIMARY KEY (resource, lane)
    ) WITHOUT ROWID""",
    """CREATE TABLE IF NOT EXISTS fencepost_refusals (
        sequence INTEGER PRIMARY KEY,
        resource TEXT NOT NULL,
        refused_ns INTEGER NOT NULL,
        incarnation INTEGER NOT NULL,
        term INTEGER NOT NULL,
        holder TEXT NOT NULL,
        stored_incarnation INTEGER NOT NULL,
        stored_term INTEGER NOT NULL,
        stored_holder TEXT NOT NULL,
        operation_count INTEGER NOT NULL,
        operations TEXT NOT NULL,
        reason TEXT NOT NULL
    )""",
    "CREATE TABLE IF NOT EXISTS fencepost_format (version INTEGER NOT NULL)",
)

REFUSALS_KEPT = 10_000

READ_FORMAT = "SELECT max(version) FROM fencepost_format"
WRITE_FORMAT = "INSERT INTO fencepost_format SELECT ? WHERE NOT EXISTS (SELECT 1 FROM fencepost_format)"

READ_NEWEST = "SELECT ifnull(max(accepted), 0) FROM fencepost_operations"
READ_FENCE = f"SELECT cluster, incarnation, term, holder, ({READ_NEWEST}) FROM fencepost_fence WHERE resource = ?"
WRITE_FENCE = """INSERT INTO fencepost_fence (resource, cluster, incarnation, term, holder) VALUES (?, ?, ?, ?, ?)
    ON CONFLICT (resource) DO UPDATE SET
        incarnation = excluded.incarnation, term = excluded.term, holder = excluded.holder"""
WRITE_CLAIM = """INSERT INTO fencepost_claims (resource, incarnation, term, holder, accepted_before, claimed_ns)
    VALUES (?, ?, ?, ?, (SELECT ifnull(max(accepted), 0) FROM fencepost_operations), ?)"""
RELEASE = (
    # The newest row is kept, with its resource blanked. Deleting it would let SQLite reuse its rowid, and the file's
    # other resources rely on sequence numbers that only rise.
    f"""UPDATE fencepost_operations SET resource = '', operation_id = accepted, result = x''
        WHERE resource = ? AND accepted = ({READ_NEWEST})""",
    *(
        f"DELETE FROM fencepost_{table} WHERE resource = ?"
        for table in ("operations", "lanes", "claims", "refusals", "fence")
    ),
)

READ_OPERATION = "SELECT operation_id, digest, result FROM fencepost_operations WHERE operation_id = ? AND resource = ?"
READ_OPERATIONS = """SELECT operation_id, digest, result FROM fencepost_operations
    WHERE operation_id IN (SELECT value FROM json_each(?)) AND resource = ?"""
HAS_TABLES = "SELECT 1 FROM sqlite_master WHERE name = 'fencepost_operations_by_id'"
_WANTED_RECORD = """FROM fencepost_operations INDEXED BY fencepost_operations_by_id
    WHERE operation_id = wanted.value AND resource = asked.name"""
FIND_MISSING = f"""SELECT cluster, incarnation, term, number, unfinished, 0 AS lane_incarnation, 0 AS lane_index
    FROM (SELECT 1) LEFT JOIN fencepost_fence ON resource = ? LEFT JOIN (
        SELECT wanted.key AS number, (SELECT length(digest) > 0 {_WANTED_RECORD}) AS unfinished
        FROM json_each(?) AS wanted, (SELECT ? AS name) AS asked
        WHERE NOT EXISTS (SELECT 1 {_WANTED_RECORD} AND length(result) > 0)
    ) ON 1"""
"""See ``common/sql/successes.py``. A record without a digest only rules attempts out.

The index is named, because statistics from a time when the ledger was small would cause one scan for each success.
With those statistics and a join instead of the subqueries, SQLite 3.40 would scan the ledger to build a Bloom filter.
"""
INSERT_OPERATIONS = """INSERT INTO fencepost_operations (
        resource, incarnation, term, holder, applied_ns, operation_id, digest, effect, lane, log_index, attempt, result
    ) VALUES"""
WRITE_OPERATIONS = MultiInsert(INSERT_OPERATIONS, "(?1, ?2, ?3, ?4, ?5, ?, ?, ?, ?, ?, ?, ?)")

READ_OLDEST = """SELECT accepted, resource = ? AND incarnation = ?, log_index FROM fencepost_operations
    WHERE accepted > ? ORDER BY accepted LIMIT ?"""
DELETE_OPERATIONS = "DELETE FROM fencepost_operations WHERE accepted IN (SELECT value FROM json_each(?))"

READ_LANES = """SELECT lane, incarnation, log_index FROM fencepost_lanes
    WHERE resource = ? AND lane IN (SELECT value FROM json_each(?))"""
WRITE_LANE = """INSERT INTO fencepost_lanes (resource, lane, incarnation, log_index) VALUES (?, ?, ?, ?)
    ON CONFLICT (resource, lane) DO UPDATE SET incarnation = excluded.incarnation, log_index = excluded.log_index"""

WRITE_REFUSAL = """INSERT INTO fencepost_refusals (
        resource, refused_ns, incarnation, term, holder, stored_incarnation, stored_term, stored_holder,
        operations, reason, operation_count
    ) VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?)"""
FORGET_REFUSALS = f"""DELETE FROM fencepost_refusals
    WHERE sequence <= (SELECT max(sequence) FROM fencepost_refusals) - {REFUSALS_KEPT}"""
