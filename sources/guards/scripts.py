"""The guard scripts that run inside PostgreSQL and Redis. ``fencepost scope script`` prints the same code.

Both scripts apply the rule of ``check_fence``. Their error messages end with the stored fence, in the format that
:data:`REFUSAL` matches.
"""

import re

from ...resources.postgres.definers import hand_over, revoke_triggers

REFUSAL = re.compile(r"(?:STALE_LEADER|WRONG_CLUSTER) the fence is at (\d+)\.(\d+) of cluster (\S+)")
AUTOCOMMIT = "the guard needs an explicit transaction"
IDLE_TIMEOUT_S = 10

POSTGRES_INSTALLED = """SELECT 1 FROM pg_catalog.pg_proc JOIN pg_catalog.pg_namespace AS n ON n.oid = pronamespace
    WHERE proname = 'guard' AND nspname = 'fencepost_scopes'"""

_TABLES = ("fence", "calls")
_SECURE = f"""{hand_over("fencepost_scopes", *_TABLES)}
{revoke_triggers("to_regnamespace('fencepost_scopes')", _TABLES)}"""

# The guard has its own PostgreSQL schema. The schema of the resource's tables belongs to the nodes' database role,
# which may differ from the application's role.
POSTGRES = rf"""-- BEGIN; SELECT fencepost_scopes.guard(cluster, scope, token); your statements; COMMIT;
-- Other roles need: GRANT USAGE ON SCHEMA fencepost_scopes TO role;
DO $install$ BEGIN
-- An administrator may have made the schema, for a role that cannot.
IF to_regnamespace('fencepost_scopes') IS NULL THEN
    CREATE SCHEMA fencepost_scopes;
ELSIF to_regclass('fencepost_scopes.fence') IS NOT NULL THEN
    RAISE duplicate_table;
END IF;
CREATE TABLE fencepost_scopes.fence (
    scope text PRIMARY KEY,
    cluster text NOT NULL,
    incarnation bigint NOT NULL,
    log_index bigint NOT NULL
);

-- A function cannot tell whether it executes in autocommit, but a deferred trigger sees what ends the transaction.
CREATE UNLOGGED TABLE fencepost_scopes.calls ();
CREATE FUNCTION fencepost_scopes.explicit() RETURNS trigger LANGUAGE plpgsql AS $explicit$
BEGIN
    IF coalesce(current_query(), '') !~* '(^|[;\n]|\*/)\s*(commit|end|prepare\s+transaction|set\s+constraints)\M' THEN
        RAISE USING ERRCODE = 'no_active_sql_transaction', MESSAGE = '{AUTOCOMMIT}',
            HINT = 'Put it and your statements between BEGIN and COMMIT.';
    END IF;
    RETURN NULL;
END $explicit$;
CREATE CONSTRAINT TRIGGER explicit AFTER INSERT ON fencepost_scopes.calls INITIALLY DEFERRED
    FOR EACH ROW EXECUTE FUNCTION fencepost_scopes.explicit();

CREATE FUNCTION fencepost_scopes.guard(cluster text, scope text, token text) RETURNS void LANGUAGE plpgsql
SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET enable_seqscan = off AS $guard$
DECLARE
    shown bigint[] := regexp_match(token, '^([0-9]+)\.([0-9]+)$');
    lock_key bigint := hashtextextended('fencepost scope ' || scope, 0);
    stored fencepost_scopes.fence;
    call_row tid;
BEGIN
    IF (cluster <> '' AND scope <> '' AND shown IS NOT NULL) IS NOT TRUE THEN
        RAISE USING ERRCODE = 'FP001', MESSAGE = 'TOKEN_MISSING pass a cluster, a scope and incarnation.index';
    END IF;
    -- A holder's transactions share the lock, and a successor waits for them. Unlike row locks, advisory locks are
    -- fair, so overlapping transactions cannot starve the successor.
    SELECT * INTO stored FROM fencepost_scopes.fence WHERE fence.scope = guard.scope;
    IF NOT FOUND OR (stored.cluster = cluster AND ARRAY[stored.incarnation, stored.log_index] < shown) THEN
        PERFORM pg_advisory_xact_lock(lock_key);
        INSERT INTO fencepost_scopes.fence VALUES (scope, cluster, shown[1], shown[2])
            ON CONFLICT ON CONSTRAINT fence_pkey DO UPDATE SET incarnation = shown[1], log_index = shown[2]
            WHERE fence.cluster = guard.cluster AND ARRAY[fence.incarnation, fence.log_index] < shown;
    ELSE
        PERFORM pg_advisory_xact_lock_shared(lock_key);
    END IF;
    -- Above READ COMMITTED, FOR SHARE fails if the fence has moved since the snapshot.
    SELECT * INTO STRICT stored FROM fencepost_scopes.fence WHERE fence.scope = guard.scope FOR SHARE;
    IF stored.cluster <> cluster OR ARRAY[stored.incarnation, stored.log_index] <> shown THEN
        RAISE USING ERRCODE = CASE stored.cluster WHEN cluster THEN 'FP002' ELSE 'FP004' END,
            MESSAGE = concat(CASE stored.cluster WHEN cluster THEN 'STALE_LEADER' ELSE 'WRONG_CLUSTER' END,
                ' the fence is at ', stored.incarnation, '.', stored.log_index, ' of cluster ', stored.cluster);
    END IF;
    -- A holder that freezes in its transaction would block its successor indefinitely.
    IF current_setting('idle_in_transaction_session_timeout') = '0' THEN
        SET LOCAL idle_in_transaction_session_timeout = '{IDLE_TIMEOUT_S}s';
    END IF;
    SET CONSTRAINTS fencepost_scopes.explicit DEFERRED;
    INSERT INTO fencepost_scopes.calls DEFAULT VALUES RETURNING ctid INTO call_row;
    DELETE FROM fencepost_scopes.calls WHERE ctid = call_row;
END $guard$;
{_SECURE}
EXCEPTION WHEN duplicate_schema OR duplicate_table OR duplicate_object OR unique_violation THEN
    -- Already installed. Locking a table refreshes this session's catalog cache.
    PERFORM FROM pg_catalog.pg_proc LIMIT 1;
    {_SECURE}
END $install$;"""

REDIS = """-- Append your commands. KEYS[1] is fencepost:scope:{SCOPE}, ARGV[1] the cluster and ARGV[2] the token.
do
  local function padded(token)  -- Lua numbers are exact only up to 2^53.
    local incarnation, index = string.match(token or '', '^(%d+)%.(%d+)$')
    return index and #incarnation < 20 and #index < 20
      and string.rep('0', 20 - #incarnation) .. incarnation .. string.rep('0', 20 - #index) .. index
  end
  local shown = padded(ARGV[2])
  if not shown or ARGV[1] == '' or not string.match(KEYS[1] or '', '^fencepost:scope:{.+}$') then
    return redis.error_reply('TOKEN_MISSING pass fencepost:scope:{SCOPE}, a cluster and incarnation.index')
  end
  local cluster, token = unpack(redis.call('HMGET', KEYS[1], 'cluster', 'token'))
  local code = cluster and (cluster ~= ARGV[1] and 'WRONG_CLUSTER' or shown < padded(token) and 'STALE_LEADER')
  if code then return redis.error_reply(code .. ' the fence is at ' .. token .. ' of cluster ' .. cluster) end
  if shown ~= padded(token) then redis.call('HSET', KEYS[1], 'cluster', ARGV[1], 'token', ARGV[2]) end
end"""
