"""A database moves by logical replication, which copies rows but no sequences."""

import pytest

from fencepost import ResourceUnavailable, StaleLeader
from fencepost.application.database.schema import GRANTS
from fencepost.base.token import FencingToken
from fencepost.resources.common.ledger.audit import check_ledger
from fencepost.resources.postgres.sequences import BEHIND_STEP, DRAWN_MAX
from fencepost.sources.guards import scripts
from fencepost.sources.postgres import PostgresTable
from fencepost.sources.table import Owner, Skipped

from ...processes import run_process
from ...servers.postgres import PostgresServer
from ...servers.program import running
from ...waiting import eventually
from .support import DRIVERS, NEW, OLD, apply, as_kind, attempt, holder, in_node, outcome_of, using

pytestmark = pytest.mark.endure

LATEST = FencingToken(1, 9)
AS_IN_OLDER_RELEASES = """DROP FUNCTION fencepost_outbox_advance, fencepost.operations_advance,
    fencepost.claims_advance, fencepost.refusals_advance CASCADE"""
RESTART = "SELECT setval(oid, 1, false) FROM pg_class WHERE relkind = 'S'"
ENQUEUE = "INSERT INTO fencepost_outbox (operation_id, resource, effect, lane) VALUES ('{}', 'db', 'pay', 'l')"
places = pytest.mark.parametrize("place", [in_node, as_kind])


@pytest.fixture(scope="module")
def servers():
    with running(PostgresServer) as old, running(PostgresServer) as new:
        for each in (old, new):
            each.restart(wal_level="logical", wal_retrieve_retry_interval="50ms")
            each.query("CREATE ROLE web LOGIN")
        yield old, new


@pytest.fixture
def postgres(servers):
    for each in servers:
        each.empty()
        each.query("GRANT USAGE ON SCHEMA public TO web")
    return servers[0]


async def move(bank, new, role):
    old = bank.server
    old.query(
        f"{GRANTS.format(role='web')}; GRANT SELECT, INSERT, UPDATE, DELETE ON ALL TABLES IN SCHEMA public TO web"
    )
    replicate(old, new)
    bank.server, bank.url = new, new.url.replace("owner@", f"{role}@")
    await bank.connected(bank.driver)


def replicate(old, new):
    schema = run_process(["pg_dump", "--schema-only", "--no-publications", old.url], text=False).stdout
    run_process(["psql", "-Xq", "-v", "ON_ERROR_STOP=1", new.url], input=schema, text=False)
    old.query("DROP PUBLICATION IF EXISTS move; CREATE PUBLICATION move FOR ALL TABLES")
    new.query(f"CREATE SUBSCRIPTION move CONNECTION '{old.url}' PUBLICATION move")
    copying = "SELECT 1 FROM pg_subscription_rel WHERE srsubstate NOT IN ('r', 's')"
    eventually(lambda: not new.query(copying), within_s=60, what="the copy")
    lagging = "SELECT 1 FROM pg_replication_slots WHERE confirmed_flush_lsn < pg_current_wal_lsn()"
    eventually(lambda: not old.query(lagging), within_s=60, what="the last changes")
    new.query("DROP SUBSCRIPTION move")


def source_of(bank):
    table = PostgresTable("shop", bank.url, poll_s=1, notify=False)
    bank.stack.push_async_callback(table.close)
    return table


async def use(bank, place, first_number):
    """Leave claims, records, a refusal, a waiting row and a later kept row."""
    await source_of(bank).create()
    resource = await place(bank)
    for sequence in ("fencepost_outbox_id_seq", "fencepost.operations_accepted_seq"):
        bank.query(f"ALTER SEQUENCE {sequence} RESTART {first_number}")
    for term, name in enumerate("abcde", 1):
        await apply(resource, name, FencingToken(1, term))
    with pytest.raises(StaleLeader):
        await apply(resource, "")
    bank.query(ENQUEUE.format("waiting"))
    bank.query(f"INSERT INTO fencepost_kept (serial, id, created_at) VALUES (1, {first_number + 9}, now())")


async def check_work_goes_on(bank, place):
    bank.query(f"{ENQUEUE.format('first')}; {ENQUEUE.format('second')}")  # No node has seen the new database yet.
    table = source_of(bank)
    await table.claim(Owner("cluster", *LATEST), [])
    bank.query(ENQUEUE.format("third"))
    rows, _ = await table.read(Skipped())
    assert [row.operation_id for row in rows] == ["waiting", "first", "second", "third"]
    assert [(rows[1].id,)] > bank.query("SELECT id FROM fencepost_kept")
    resource = await apply(await place(bank), "efg", LATEST)
    with pytest.raises(StaleLeader):
        await apply(resource, "", NEW)
    ledger = bank.ledger()
    assert [each.operation_id for each in ledger.operations] == bank.payments() == list("abcdefg")
    assert (check_ledger(ledger), [each.token for each in ledger.refusals]) == ([], [OLD, NEW])


@using("postgres:psycopg")
@places
@pytest.mark.parametrize(
    ("tables", "role", "first_number"),
    [("new", "web", 1), ("new", "web", 10**12), ("old", "owner", 10**12), ("old", "web", DRAWN_MAX - 10)],
)
async def test_work_goes_on_in_order_after_a_move(bank, servers, place, tables, role, first_number):
    await use(bank, place, first_number)
    if tables == "old":
        bank.query(AS_IN_OLDER_RELEASES)
    await move(bank, servers[1], role)
    await check_work_goes_on(bank, place)


@using("postgres:psycopg")
@places
async def test_a_role_that_cannot_advance_a_sequence_names_the_grant_that_it_needs(bank, servers, place):
    await use(bank, place, DRAWN_MAX + 10)
    bank.query(AS_IN_OLDER_RELEASES)
    await move(bank, servers[1], "web")
    for claim in (apply(await place(bank), "", LATEST), source_of(bank).claim(Owner("cluster", *LATEST), [])):
        with pytest.raises(ResourceUnavailable) as refused:
            await claim
        assert refused.value.next_step == BEHIND_STEP
        bank.query(refused.value.message.partition("needs: ")[2].partition(" (")[0])
    await check_work_goes_on(bank, place)


@using("postgres:psycopg")
async def test_init_prepares_an_older_outbox_table_for_a_move(bank, servers):
    await use(bank, in_node, 1)
    bank.query(AS_IN_OLDER_RELEASES)
    await source_of(bank).create()
    await move(bank, servers[1], "web")
    await check_work_goes_on(bank, in_node)


@using(*(each for each in DRIVERS if each.startswith("postgres")))
async def test_every_driver_advances_the_sequences(bank):
    resource = await apply(await in_node(bank), "ab")
    bank.query(RESTART)
    await apply(resource, "c", NEW)
    assert check_ledger(bank.ledger()) == []


@using("postgres:psycopg")
async def test_a_batch_notices_a_move_since_the_claim(bank):
    resource = await apply(await as_kind(bank), "a")
    bank.query(RESTART)
    with pytest.raises(ResourceUnavailable, match="started over"):
        await outcome_of(resource, attempt("b", payload=b"{}"))
    await apply(resource, "b")
    assert bank.payments() == ["a", "b"]


@using("postgres:psycopg")
async def test_pruning_keeps_a_record_that_shares_its_number_with_an_expired_one(bank):
    resource = await apply(await in_node(bank), "ab")
    bank.query(RESTART)
    await outcome_of(resource, attempt("c", ord("c")))
    await resource.forget(OLD, holder(OLD), ord("b"), 10)
    assert {each.operation_id for each in bank.ledger().operations} == {"b", "c"}


@using("postgres:psycopg")
async def test_every_table_has_a_replica_identity_and_every_sequence_has_a_trigger(bank):
    await use(bank, as_kind, 1)
    bank.query(scripts.POSTGRES)
    ours = "SELECT relname FROM pg_class c WHERE oid::regclass::text ~ '^fencepost' AND relkind = 'r'"
    assert not bank.query(f"""{ours} AND relpersistence = 'p' AND relreplident <> 'f'
        AND NOT EXISTS (SELECT FROM pg_index WHERE indrelid = c.oid AND indisprimary)""")
    assert not bank.query(f"""{ours}
        AND EXISTS (SELECT FROM pg_depend, pg_sequence WHERE (objid, refobjid) = (seqrelid, c.oid))
        AND NOT EXISTS (SELECT FROM pg_trigger WHERE tgrelid = c.oid AND tgenabled = 'R')""")
