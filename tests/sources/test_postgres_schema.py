"""An outbox table in PostgreSQL that its application has altered, secured or moved."""

import asyncio

import pytest

from fencepost.base.errors import ConfigurationError, FencepostError
from fencepost.sources.table import Owner, Skipped

from ..cli.running import run
from ..servers.postgres import login_role, read_only
from ..waiting import eventually_async
from .support import Shop, only_postgres

pytestmark = only_postgres

OUTBOX = "ALTER TABLE fencepost_outbox"
NAMES = ("version", "total", "now", "before", "fingerprint", "state", "start", "ids", "given", "locked", "x", "o", "r")
PARTITIONED = f"""{OUTBOX} RENAME TO plain;
    CREATE TABLE fencepost_outbox (LIKE plain INCLUDING ALL) PARTITION BY HASH (id);
    CREATE TABLE even PARTITION OF fencepost_outbox FOR VALUES WITH (MODULUS 2, REMAINDER 0);
    CREATE TABLE odd PARTITION OF fencepost_outbox FOR VALUES WITH (MODULUS 2, REMAINDER 1); DROP TABLE plain"""


@pytest.mark.parametrize(
    "migration",
    [
        f"{OUTBOX} {', '.join(f'ADD {name} integer DEFAULT 0' for name in NAMES)}",
        f"{OUTBOX} ALTER payload DROP DEFAULT, ALTER payload TYPE jsonb USING payload::jsonb",
        f"{OUTBOX} ALTER payload DROP DEFAULT, ALTER payload TYPE json USING payload::json",
        f"""{OUTBOX} ALTER operation_id TYPE uuid USING operation_id::uuid, ALTER lane TYPE varchar(99),
            ALTER resource TYPE varchar(99), ALTER effect TYPE varchar(99)""",
        PARTITIONED,
    ],
    ids=["columns", "jsonb", "json", "uuid", "partitions"],
)
async def test_relay_keeps_working_during_a_schema_migration(shop, migration):
    async with shop.node():
        shop.insert(1)
        await shop.status(relayed=1, backlog=0)
        await eventually_async(lambda: shop.charged and not shop.errors())  # That count may precede the insert.
        shop.execute(migration)
        shop.insert(2, effect="chrage")
        shop.insert(3)
        shop.insert(4, lane="b")
        assert (await shop.status(relayed=2, backlog=2, refused=1))["refused_rows"][0]["lane"] == "a"
        await eventually_async(lambda: 4 in shop.charged)
        shop.execute("UPDATE fencepost_outbox SET effect = 'charge', error = NULL")
        await shop.status(state="active", backlog=0)
        await eventually_async(lambda: len(shop.charged) == 4)
    assert shop.charged == [1, 4, 2, 3]


async def test_rows_of_an_attached_partition_are_found(shop):
    shop.execute(PARTITIONED)
    shop.fill(8)
    shop.execute(f"{OUTBOX} DETACH PARTITION odd")
    async with shop.table() as table:
        await table.claim(Owner("c", 1, 1), ())
        even, _ = await table.read(Skipped())
        assert await table.settle(even, []) == {row.id for row in even}
        shop.execute(f"{OUTBOX} ATTACH PARTITION odd FOR VALUES WITH (MODULUS 2, REMAINDER 1)")
        assert len((await table.read(Skipped()))[0]) == 8 - len(even) > 0


async def test_a_missing_column_is_not_blamed_on_the_network(shop):
    shop.execute(f"{OUTBOX} DROP transaction_id")
    async with shop.node():
        error = (await shop.status(state="unavailable"))["last_error"]
    assert "transaction_id" in error
    assert "it was altered" in error


@pytest.fixture
def relay(postgres, shop):
    """The settings of a source whose role has only the documented privileges."""
    with login_role(postgres, "relay") as url:
        shop.execute("GRANT SELECT, UPDATE, DELETE ON fencepost_outbox TO relay")
        shop.execute("GRANT SELECT, INSERT, UPDATE ON fencepost_source TO relay")
        yield shop.keys.replace(shop.url, url)


@pytest.mark.parametrize(
    "policies",
    [
        ["FOR INSERT WITH CHECK (true)"],
        ["USING (lane = 'b')"],
        ["TO owner USING (true)"],
        ["USING (current_user = 'owner' OR lane = 'b')"],
        ["USING (current_user = 'relay' AND (lane = 'b' OR true))"],
        ["USING (current_setting('shop.tenant', true) = 'all')"],
        ["FOR SELECT USING (true)", "FOR UPDATE USING (true)"],
        ["USING (true)", "AS RESTRICTIVE FOR DELETE USING (false)"],
    ],
    ids=[
        "insert only",
        "some rows",
        "another role",
        "not this role",
        "a conjunction",
        "null",
        "no delete",
        "restrictive",
    ],
)
async def test_row_level_security_stops_the_source_until_its_role_is_exempt(shop, relay, policies):
    async with shop.node(keys=relay):
        await shop.status(state="active")
        for number, policy in enumerate(policies):
            shop.execute(f"CREATE POLICY p{number} ON fencepost_outbox {policy}")
        shop.execute(f"{OUTBOX} ENABLE ROW LEVEL SECURITY")
        shop.insert(1)
        assert "row-level security" in (await shop.status(state="unavailable", relayed=0, backlog=None))["last_error"]
        shop.execute("DROP POLICY IF EXISTS p1 ON fencepost_outbox")
        shop.execute("CREATE POLICY fencepost ON fencepost_outbox TO relay USING (true)")
        await shop.status(state="active", relayed=1, backlog=0)


@pytest.mark.parametrize("condition", ["current_user = 'relay'", "lane = ') OR id' OR pg_has_role('relay', 'USAGE')"])
async def test_a_policy_that_admits_the_role_to_every_row_is_accepted(shop, relay, condition):
    shop.execute(f"CREATE POLICY by_role ON fencepost_outbox USING ({condition})")
    shop.execute(f"{OUTBOX} ENABLE ROW LEVEL SECURITY")
    shop.insert(1)
    async with shop.node(keys=relay):
        await shop.status(state="active", relayed=1, backlog=0)


async def test_a_trigger_that_prevents_deleting_relayed_rows_is_reported(shop):
    shop.execute("""CREATE FUNCTION keep() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NULL; END';
        CREATE TRIGGER keep BEFORE DELETE ON fencepost_outbox FOR EACH ROW EXECUTE FUNCTION keep()""")
    shop.insert(1)
    async with shop.node():
        assert "from being deleted" in (await shop.status(state="unavailable", backlog=1))["last_error"]
        shop.execute("DROP FUNCTION keep CASCADE")
        await shop.status(state="active", relayed=1, backlog=0)


@pytest.mark.parametrize("role", ["", "ROLE owner"], ids=["writable role", "read-only role"])
async def test_idle_source_notices_read_only_server(postgres, shop, role):
    with read_only(postgres, role):
        async with shop.node():
            shop.insert(1)
            await shop.status(state="active", relayed=1, backlog=0)
            with read_only(postgres, "SYSTEM"):
                assert "read-only" in (await shop.status(state="unavailable", backlog=None))["last_error"]
            await shop.status(state="active")


@pytest.mark.parametrize(("column", "bad"), [("payload", r'"\xc3\x81"'), ("lane", r"\x81"), ("operation_id", r"\x81")])
async def test_a_row_that_cannot_be_converted_holds_up_only_its_lane(postgres, shop, column, bad):
    postgres.query(f"CREATE DATABASE bad_{column} ENCODING WIN1252 LOCALE 'C' TEMPLATE template0")
    legacy = Shop(shop.folder, f"{postgres.url.rpartition('/')[0]}/bad_{column}")
    with legacy.stack:
        async with legacy.table() as table:
            await table.create()
        legacy.insert(1)
        legacy.insert(2)
        legacy.execute(f"UPDATE fencepost_outbox SET {column} = E'{bad}' WHERE id = 1 OR '{column}' = 'lane'")
        legacy.insert('"5 €"', lane="é")
        async with legacy.node():
            await legacy.status(state="active", relayed=1, backlog=2, refused=1)
            await eventually_async(lambda: legacy.charged == ["5 €"])
        assert "cannot be converted to UTF-8" in legacy.execute("SELECT max(error) FROM fencepost_outbox").fetchone()[0]


async def test_init_reports_an_outbox_table_later_in_the_search_path_and_can_create_a_separate_one(shop):
    shop.execute('CREATE SCHEMA "North"')
    shop.stack.callback(shop.execute, 'DROP SCHEMA "North" CASCADE')
    async with shop.node(keys=shop.keys.replace(shop.url, f"{shop.url}?search_path=%22North%22,public")):

        async def init(*flags):
            return await asyncio.to_thread(
                run, "source", "init", "shop", "--config", str(shop.folder / "n1.toml"), *flags
            )

        said = (await init()).stdout
        assert "public.fencepost_outbox" in said
        assert "--schema North" in said
        assert "would not find a table" in (await init("--schema", "south")).stderr
        assert '"North".fencepost_outbox is ready' in (await init("--schema", "North")).stdout
        shop.execute('SET search_path = "North"')
        shop.insert(1)
        await eventually_async(lambda: shop.charged == [1])


@pytest.mark.parametrize("analysed", ["fencepost_outbox", "fencepost_source", "fencepost_kept"])
async def test_an_earlier_table_is_claimed_whichever_statements_postgres_has_planned_anew(shop, analysed):
    shop.execute("CREATE SCHEMA north")
    shop.stack.callback(shop.execute, "DROP SCHEMA north CASCADE")
    shop.url += "?search_path=north,public"
    async with shop.table() as table, shop.table() as other:
        await table.claim(Owner("c", 1, 1), (), await table.state())
        await table.read(Skipped())
        await other.create("north")
        shop.execute(f"ANALYZE {analysed}; SET search_path = north")
        shop.insert(1)
        with pytest.raises(FencepostError):
            await table.read(Skipped())
        await table.claim(Owner("c", 1, 1), (), await table.state())
        table.rewind()
        assert [row.payload for row in (await table.read(Skipped()))[0]] == ["1"]


async def test_a_role_named_fencepost_uses_the_applications_outbox(postgres, shop):
    shop.execute("DROP TABLE fencepost_outbox, fencepost_source; CREATE SCHEMA fencepost")
    with login_role(postgres, "fencepost", "SUPERUSER") as shop.url:
        async with shop.table() as table:
            assert await table.create() == await table.create() == ("public.fencepost_outbox", "", False, True)
            await table.claim(Owner("c", 1, 1), ())
            shop.execute("CREATE TABLE fencepost.fencepost_outbox (LIKE public.fencepost_outbox)")
            with pytest.raises(ConfigurationError, match=r"hides public\.fencepost_outbox"):
                await table.claim(Owner("c", 1, 1), ())
