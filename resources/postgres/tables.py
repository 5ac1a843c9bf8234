"""The ledger tables. They share transactions with the protected data, and must be restored together with it."""

from enum import StrEnum

from .definers import revoke_triggers
from .guard_tables import PASS
from .sequences import catch_up, follow_replication
from .server import SERVER


class Dedupe(StrEnum):
    """How a repeated command is recognised (docs/reference/resources.md)."""

    TABLE = "table"
    """One row per command."""
    ORDERED_LANE = "ordered-lane"
    """One row per lane, plus its latest results. Commands without a lane get one row each."""


SCHEMA_NAME = "fencepost"
SCHEMA_VERSION = 1
SCHEMA_LOCK = 0x66656E6365
"""The advisory lock for creating tables. Nodes start together, and IF NOT EXISTS is not safe against races."""

HAS_TABLES = "SELECT to_regclass('fencepost.format') IS NOT NULL"
TABLES = ("fence", "claims", "operations", "lanes", "refusals", "format", "modes", "unfenced", "writers")
"""The tables of :data:`SCHEMA` and of the guards."""
REVOKE_TRIGGERS = revoke_triggers("to_regnamespace('fencepost')", TABLES)
FOLLOW_REPLICATION = (
    follow_replication("fencepost.operations", "accepted")
    + follow_replication("fencepost.claims", "sequence")
    + follow_replication("fencepost.refusals", "sequence")
)
SCHEMA = f"""
-- IF NOT EXISTS would need the CREATE privilege on the database even if an administrator has made the schema.
DO $$ BEGIN IF to_regnamespace('fencepost') IS NULL THEN CREATE SCHEMA fencepost; END IF; END $$;
CREATE TABLE fencepost.fence (
    resource text PRIMARY KEY,
    cluster text NOT NULL,
    incarnation bigint NOT NULL,
    term bigint NOT NULL,
    holder text NOT NULL
);
-- Every claim, so that an audit can tell which token was current for each command.
CREATE TABLE fencepost.claims (
    sequence bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
    resource text NOT NULL,
    incarnation bigint NOT NULL,
    term bigint NOT NULL,
    holder text NOT NULL,
    accepted_before bigint NOT NULL,
    claimed_ns bigint NOT NULL
);
-- `accepted` rises with every acceptance of one resource, because each happens under its fence's row lock.
-- The primary key is a second line of defence: it rejects a repeated operation id even if the lookup missed it.
CREATE TABLE fencepost.operations (
    resource text NOT NULL,
    operation_id text NOT NULL,
    accepted bigint GENERATED ALWAYS AS IDENTITY,
    digest bytea NOT NULL,
    effect text NOT NULL,
    lane text NOT NULL,
    log_index bigint NOT NULL,
    incarnation bigint NOT NULL,
    term bigint NOT NULL,
    holder text NOT NULL,
    attempt bigint NOT NULL,
    result bytea NOT NULL,
    applied_ns bigint NOT NULL,
    PRIMARY KEY (operation_id, resource)
);
CREATE INDEX operations_by_acceptance ON fencepost.operations (resource, accepted);
-- Each lane's position, and the position up to which its records were pruned. Indexes are comparable only within
-- one incarnation.
CREATE TABLE fencepost.lanes (
    resource text NOT NULL,
    lane text NOT NULL,
    incarnation bigint NOT NULL,
    log_index bigint NOT NULL,
    forgotten_incarnation bigint NOT NULL DEFAULT 0,
    forgotten_index bigint NOT NULL DEFAULT 0,
    PRIMARY KEY (resource, lane)
);
CREATE TABLE fencepost.refusals (
    sequence bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
    resource text NOT NULL,
    refused_ns bigint NOT NULL,
    incarnation bigint NOT NULL,
    term bigint NOT NULL,
    holder text NOT NULL,
    stored_incarnation bigint NOT NULL,
    stored_term bigint NOT NULL,
    stored_holder text NOT NULL,
    operations text NOT NULL,
    reason text NOT NULL
);
CREATE TABLE fencepost.format (version integer NOT NULL);
ALTER TABLE fencepost.format REPLICA IDENTITY FULL;
{FOLLOW_REPLICATION}"""
_CATCH_UPS = (
    catch_up(
        "fencepost.operations",
        "accepted",
        texts="resource operation_id digest effect lane holder result",
        numbers="log_index incarnation term attempt applied_ns",
        highest="""SELECT max((SELECT max(accepted) FROM fencepost.operations WHERE resource = fence.resource))
            FROM fencepost.fence""",
    ),
    catch_up(
        "fencepost.claims", "sequence", texts="resource holder", numbers="incarnation term accepted_before claimed_ns"
    ),
    catch_up(
        "fencepost.refusals",
        "sequence",
        texts="resource holder stored_holder operations reason",
        numbers="refused_ns incarnation term stored_incarnation stored_term",
    ),
)
ADVANCE_SEQUENCES = f"DO $$ BEGIN {' '.join(_CATCH_UPS)} END $$"
"""Execute this before locking the fence. A repair waits for running handlers, and those need the fence to commit."""
LANE_INDEX = """DO $$ BEGIN IF to_regclass('fencepost.operations_by_lane') IS NULL THEN
    CREATE INDEX operations_by_lane ON fencepost.operations (resource, lane, accepted) WHERE lane <> '';
END IF; END $$"""
"""Creates an index that only ``ordered-lane`` resources need.

It tests for the index itself, because CREATE INDEX IF NOT EXISTS would always need to own and lock the table.
"""

READ_WITHOUT_IDENTITY = """SELECT relname FROM pg_class
    WHERE relnamespace = 'fencepost'::regnamespace AND relname IN ('format', 'unfenced') AND relreplident = 'd'"""
"""Finds tables that versions up to 0.2 created without a replica identity. DELETE fails on them in a publication."""

READ_FORMAT = "SELECT max(version) FROM fencepost.format"
WRITE_FORMAT = f"INSERT INTO fencepost.format VALUES ({SCHEMA_VERSION})"

REFUSALS_KEPT = 10_000

# READ COMMITTED overrides the server's default: each statement after the lock must see what the
# lock's last holder committed. A snapshot taken before the wait would not show its dedupe rows.
BEGIN = "BEGIN ISOLATION LEVEL READ COMMITTED"

DURABLE = """CASE WHEN current_setting('synchronous_commit') <> 'remote_apply'
    THEN set_config('synchronous_commit', 'on', true) END"""
"""An expression that raises ``synchronous_commit`` to on, unless it is the stronger remote_apply."""

# The ledger grows faster than its statistics are updated, so the planner would scan the whole table in every batch
# until the next ANALYZE. The statement that locks the fence therefore disables sequential scans. The statement that
# looks up operation ids enables them again before the effects execute.
ONLY_BY_INDEX = "set_config('enable_seqscan', 'off', true)"

READ_NEWEST = "SELECT accepted FROM fencepost.operations WHERE resource = $1 ORDER BY accepted DESC LIMIT 1"
_NEWEST = f"coalesce(({READ_NEWEST}), 0) AS newest"
READ_SERVER = f"SELECT {SERVER} AS server"
READ_FENCE = "SELECT cluster, incarnation, term, holder, 0 FROM fencepost.fence WHERE resource = $1"
LOCK_FENCE = f"""SELECT cluster, incarnation, term, holder, {_NEWEST}, {SERVER} AS server, {PASS}, {ONLY_BY_INDEX}
    FROM fencepost.fence WHERE resource = $1 FOR UPDATE"""
"""Locks the fence row, and marks the transaction as fenced so that guard triggers let its writes through.

The mark is set even if this resource has no guards, because another resource may guard the same tables.
"""
LOCK_FENCE_WITHOUT_LOOKUP = LOCK_FENCE.replace(f", {ONLY_BY_INDEX}", "")
LOCK_FIRST_FENCE = "SELECT pg_advisory_xact_lock(hashtextextended('fencepost ' || $1::text, 0))"
FIRST_FENCE = f"""INSERT INTO fencepost.fence (resource, cluster, incarnation, term, holder)
    VALUES ($1, $2, $3, $4, $5) RETURNING {PASS}"""
RAISE_FENCE = "UPDATE fencepost.fence SET incarnation = $2, term = $3, holder = $4 WHERE resource = $1"
RELEASE = """WITH operations AS (DELETE FROM fencepost.operations WHERE resource = $1),
        lanes AS (DELETE FROM fencepost.lanes WHERE resource = $1),
        claims AS (DELETE FROM fencepost.claims WHERE resource = $1),
        refusals AS (DELETE FROM fencepost.refusals WHERE resource = $1)
    UPDATE fencepost.fence SET cluster = $2, incarnation = $3, term = $4, holder = $5 WHERE resource = $1"""
WRITE_CLAIM = """INSERT INTO fencepost.claims (resource, incarnation, term, holder, accepted_before, claimed_ns)
    VALUES ($1, $2, $3, $4, (SELECT coalesce(max(accepted), 0) FROM fencepost.operations WHERE resource = $1), $5)"""

_FOUND = """SELECT operation_id, digest, result, resource FROM fencepost.operations
            WHERE operation_id = ANY($1::text[]) OFFSET 0"""
"""OFFSET 0 keeps the planner from pushing the resource condition down and then choosing the wrong index."""
READ_OPERATIONS = f"""SELECT operation_id, digest, result FROM ({_FOUND}) AS found WHERE resource = $2
    UNION ALL SELECT NULL, NULL, NULL WHERE set_config('enable_seqscan', $3, true) IS NULL"""
QUERY = f"""SELECT fence.cluster, fence.incarnation, fence.term, fence.holder, {_NEWEST},
        operations.digest, operations.result, coalesce(lanes.forgotten_incarnation, 0) AS forgotten_incarnation,
        coalesce(lanes.forgotten_index, 0) AS forgotten_index
    FROM fencepost.fence
        LEFT JOIN fencepost.operations ON operations.resource = fence.resource AND operations.operation_id = $2
        LEFT JOIN fencepost.lanes ON lanes.resource = fence.resource AND lanes.lane = $3
    WHERE fence.resource = $1"""
"""Reads the fence and one command's record from the same snapshot."""
BEFORE_FIND_MISSING = f"""SELECT current_setting('transaction_read_only') = 'on' AS read_only,
    EXISTS (SELECT FROM pg_catalog.pg_tables WHERE schemaname = 'fencepost' AND tablename = 'operations') AS has_ledger,
    {ONLY_BY_INDEX} AS seqscan, set_config('jit', 'off', true) AS jit"""
FIND_MISSING = """SELECT fence.cluster, fence.incarnation, fence.term, missing.*
    FROM (SELECT) AS always LEFT JOIN fencepost.fence ON fence.resource = $1 LEFT JOIN (
        SELECT wanted.number - 1 AS number, octet_length(record.digest) > 0 AS unfinished,
            coalesce(forgotten_incarnation, 0) AS lane_incarnation, coalesce(forgotten_index, 0) AS lane_index
        FROM ROWS FROM (json_array_elements_text($2::text::json), json_array_elements_text($3::text::json))
            WITH ORDINALITY AS wanted (operation_id, lane, number)
        LEFT JOIN LATERAL (
            SELECT resource, digest, result FROM fencepost.operations WHERE operation_id = wanted.operation_id OFFSET 0
        ) AS record ON record.resource = $1
        LEFT JOIN LATERAL (
            SELECT forgotten_incarnation, forgotten_index FROM fencepost.lanes
            WHERE record.resource IS NULL AND lanes.resource = $1 AND lanes.lane = wanted.lane OFFSET 0
        ) AS pruned ON true
        WHERE coalesce(octet_length(record.result), 0) = 0
    ) AS missing ON true"""
"""See ``common/sql/successes.py``. A record without a digest only rules attempts out."""
_WRITTEN = """written AS (INSERT INTO fencepost.operations
        (resource, operation_id, digest, effect, lane, log_index, incarnation, term, holder, attempt, result,
        applied_ns)
    SELECT $1, applied.operation_id, applied.digest, applied.effect, applied.lane, applied.log_index, $2, $3, $4,
        applied.attempt, applied.result, $5
    FROM unnest($6::text[], $7::bytea[], $8::text[], $9::text[], $10::bigint[], $11::bigint[], $12::bytea[])
        WITH ORDINALITY AS applied (operation_id, digest, effect, lane, log_index, attempt, result, place)
    ORDER BY applied.place RETURNING accepted) SELECT (SELECT max(accepted) FROM written)"""
WRITE_OPERATIONS = f"WITH {_WRITTEN}"

RETIRE = """UPDATE fencepost.operations SET operation_id = operation_id || '\t' || accepted
    WHERE operation_id = $1 AND resource = $2 AND incarnation >= $3 AND (incarnation, log_index) < ($4, $5)
    RETURNING accepted"""
"""See ``common/sql/ledger.py``."""

READ_OLDEST = """SELECT accepted, incarnation = $2 AND (lane = '' OR $5) AS ours, log_index FROM fencepost.operations
    WHERE resource = $1 AND accepted > $3 ORDER BY accepted LIMIT $4"""
DELETE_OPERATIONS = """DELETE FROM fencepost.operations
    WHERE resource = $1 AND accepted = ANY($2::bigint[]) AND incarnation = $3 AND log_index < $4"""
"""The position is checked again, because a sequence that has started over gives two records the same number."""

READ_KNOWN = f"""SELECT operation_id, digest, result, NULL AS lane, 0, 0, 0, 0 FROM ({_FOUND}) AS found
    WHERE resource = $2
    UNION ALL
    SELECT NULL, NULL, NULL, mark.* FROM unnest($4::text[]) AS wanted (lane) CROSS JOIN LATERAL (
            SELECT lane, incarnation, log_index, forgotten_incarnation, forgotten_index FROM fencepost.lanes
            WHERE lanes.resource = $2 AND lanes.lane = wanted.lane OFFSET 0
        ) AS mark
    UNION ALL
    SELECT NULL, NULL, NULL, NULL, 0, 0, 0, 0 WHERE set_config('enable_seqscan', $3, true) IS NULL"""
"""Reads command records and lane positions in one round trip. Each row is either a record or a lane position."""
WRITE_OPERATIONS_AND_LANES = f"""WITH moved AS (
        INSERT INTO fencepost.lanes (resource, lane, incarnation, log_index)
        SELECT $1, moved.lane, $2, moved.log_index FROM unnest($13::text[], $14::bigint[]) AS moved (lane, log_index)
        ON CONFLICT (resource, lane)
        DO UPDATE SET incarnation = excluded.incarnation, log_index = excluded.log_index
    ), {_WRITTEN}"""
FORGET_LANES = """WITH cut AS MATERIALIZED (
        SELECT moved.lane, old.accepted FROM unnest($2::text[]) AS moved (lane) CROSS JOIN LATERAL (
            SELECT operations.accepted FROM fencepost.operations
            WHERE operations.resource = $1 AND operations.lane = moved.lane AND operations.lane <> ''
            ORDER BY operations.accepted DESC OFFSET $3 LIMIT 1
        ) AS old
    ), gone AS (
        DELETE FROM fencepost.operations USING cut
        WHERE operations.resource = $1 AND operations.lane = cut.lane AND operations.lane <> ''
            AND operations.accepted <= cut.accepted
        RETURNING operations.lane, operations.incarnation, operations.log_index
    ), newest AS MATERIALIZED (
        SELECT DISTINCT ON (lane) lane, incarnation, log_index FROM gone
        ORDER BY lane, incarnation DESC, log_index DESC
    )
    UPDATE fencepost.lanes SET forgotten_incarnation = newest.incarnation, forgotten_index = newest.log_index
    FROM newest WHERE lanes.resource = $1 AND lanes.lane = ANY($2::text[]) AND lanes.lane = newest.lane"""
"""Deletes all but the latest ``$3`` records of each given lane, and notes how far each lane was pruned.

MATERIALIZED computes each lane's cut-off only once. Repeating the lane filter in the UPDATE avoids a scan of all lanes.
"""

WRITE_REFUSAL = """INSERT INTO fencepost.refusals (
        resource, refused_ns, incarnation, term, holder, stored_incarnation, stored_term, stored_holder, operations,
        reason
    ) VALUES ($1, $2, $3, $4, $5, $6, $7, $8, $9, $10)"""
FORGET_REFUSALS = f"""DELETE FROM fencepost.refusals
    WHERE sequence <= (SELECT max(sequence) FROM fencepost.refusals) - {REFUSALS_KEPT}"""
