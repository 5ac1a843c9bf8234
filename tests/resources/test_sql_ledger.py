"""SQL ledgers that are restored, released, or configured in ways that affect their guarantee."""

import sqlite3
import traceback
from contextlib import closing

import pytest
from structlog.testing import capture_logs

from fencepost.base.errors import ConfigurationError, ResourceUnavailable, WrongCluster
from fencepost.jepsen.rigs.nodes import LocalCluster
from fencepost.outbox.resource import FenceMode
from fencepost.outbox.state.codec import Command
from fencepost.resources.common.ledger.audit import check_ledger
from fencepost.resources.common.server_url import is_malformed, place_of
from fencepost.resources.postgres.settings import Settings
from fencepost.resources.sqlite import connection as sqlite_connection
from fencepost.server.config.definitions import check_definitions

from ..in_process import configured
from ..servers.postgres import postgres, postgres_server
from .sql_databases import db, lite, pg
from .subjects import SqliteSubject, attempt, token

__all__ = ["db", "lite", "pg", "postgres", "postgres_server"]


def back_up(db):
    """Copy the ledger, and return a function that writes the copy back in place."""
    if not isinstance(db.subject, SqliteSubject):
        db.sql("CREATE TABLE f AS TABLE fencepost.fence; CREATE TABLE o AS TABLE fencepost.operations")
        return lambda: db.sql("""TRUNCATE fencepost.fence, fencepost.operations; INSERT INTO fencepost.fence TABLE f;
            INSERT INTO fencepost.operations OVERRIDING SYSTEM VALUE TABLE o""")
    copy = db.subject.path.with_name("copy.db")
    db.sql(f"VACUUM INTO '{copy}'")

    def restore():
        with closing(sqlite3.connect(copy)) as source, closing(sqlite3.connect(db.subject.path)) as target:
            source.backup(target)

    return restore


@pytest.mark.slow
@pytest.mark.parametrize("term", [1, 2])
@pytest.mark.parametrize("first", ["execute", "set_mode", "query", "claim"])
def test_whichever_call_first_follows_a_database_restore_reports_the_restore(db, term, first):
    resource = db.effect("SELECT 1")
    db.send(1)
    restore = back_up(db)
    db.run(resource.claim(token(term), "n1"))
    if term == 1:
        db.send(2)
    restore()
    calls = {
        "execute": lambda: resource.execute(token(term), "n1", [attempt("next")]),
        "set_mode": lambda: resource.set_mode(token(term), "n1", FenceMode.OBSERVE, 0),
        "query": lambda: resource.query(attempt("op2")),
    }
    with capture_logs() as logs:
        if first != "claim":
            with pytest.raises(ResourceUnavailable, match="earlier state"):
                db.run(calls[first]())
        db.run(resource.claim(token(term), "n1"))
        assert db.run(calls["execute"]())[0].status.name == "SUCCEEDED"
    assert [log["event"] for log in logs] == ["ledger_restored"]


@pytest.mark.slow
def test_release_gives_the_new_cluster_an_empty_ledger_and_refuses_the_old(db):
    old, new = (db.open(db.subject.node(cluster_id=name)) for name in ("old", "new"))
    neighbour = db.open(db.subject.node("mail"))
    db.run(neighbour.execute(token(1), "n1", [attempt("m")]))
    db.run(old.claim(token(9), "n1"))
    db.run(old.execute(token(9), "n1", [attempt("a", 500, lane="k"), attempt("b", 501, lane="k")]))
    db.run(neighbour.claim(token(2), "n1"))
    assert db.run(new.foreign_fence()) == ("ledger", "old", token(9), "n1")
    with pytest.raises(WrongCluster):
        db.run(new.release(token(1), "n2", "another"))

    assert db.run(new.release(token(1), "n2", "old"))
    assert db.run(neighbour.execute(token(2), "n1", [attempt("m")]))[0].replayed
    with pytest.raises(WrongCluster):
        db.run(old.execute(token(9), "n1", [attempt("c", 502)]))
    with pytest.raises(WrongCluster):
        db.run(old.claim(token(10), "n1"))
    for replayed in (False, True):
        outcomes = db.run(new.execute(token(1), "n2", [attempt("a", 2, lane="k"), attempt("b", 3, lane="k")]))
        assert [each.replayed for each in outcomes] == [replayed] * 2
        assert not db.run(new.release(token(1), "n2", "old"))
    assert db.run(new.foreign_fence()) is None
    assert db.subject.world() == ["a", "b", "a", "b"]
    assert check_ledger(db.subject.ledger()) == []


KEYS = (
    "CREATE TABLE IF NOT EXISTS p (id INTEGER PRIMARY KEY); INSERT OR IGNORE INTO p VALUES (1); "
    "CREATE TABLE IF NOT EXISTS t (v REFERENCES p DEFERRABLE INITIALLY DEFERRED)"
)


@pytest.mark.endure
async def test_a_node_takes_over_a_released_ledger_and_enforces_foreign_keys(tmp_path):
    subject = SqliteSubject(tmp_path)
    old = subject.node(cluster_id="old")
    await old.open()
    await old.execute(token(9), "n1", [attempt("a", 500, lane="k")])
    await old.close()
    definitions = f"""[resources.ledger]\nkind = "sqlite"\npath = "{subject.path}"\nforeign_keys = true
        schema = "{KEYS}"\neffects.put.sql = "INSERT INTO t VALUES (:v)"\n"""
    async with (
        LocalCluster(tmp_path / "new", nodes=["n1"], definitions=definitions) as cluster,
        cluster.client() as client,
    ):
        cluster.start()
        await cluster.leader()
        for owner in ("", "old"):
            answer = await client.call("resource.release", {"resource": "ledger", "owner": owner}, leader=True)
            assert (answer["owner"], answer["released"]) == ("old", bool(owner))
        assert (await client.submit(Command("a", "ledger", "put", "k", b'{"v":1}'))).state == "succeeded"
        assert (await client.submit(Command("b", "ledger", "put", "k", b'{"v":2}'))).state == "failed"


@pytest.mark.parametrize(("enforced", "state"), [(None, "failed"), (True, "failed"), (False, "succeeded")])
def test_sqlite_enforces_foreign_keys_unless_told_not_to(lite, enforced, state):
    lite.effect("INSERT INTO t VALUES (:v)", schema=KEYS, **({} if enforced is None else {"foreign_keys": enforced}))
    assert lite.states(1, 2, 1) == f"succeeded {state} succeeded"


CASCADES = """CREATE TABLE IF NOT EXISTS parent (id INTEGER PRIMARY KEY, n);
    CREATE TABLE IF NOT EXISTS child (id REFERENCES parent ON DELETE CASCADE);"""


@pytest.mark.parametrize("sql", ["DELETE FROM parent WHERE id = :v", "REPLACE INTO parent VALUES (:v, 0)"])
def test_a_statement_cascades_only_once_its_author_has_chosen(lite, sql):
    for harmless in ("INSERT INTO parent VALUES (:v, 0)", "UPDATE parent SET n = :v", "INSERT INTO child VALUES (:v)"):
        lite.effect(harmless, schema=CASCADES)
        assert lite.states(1) == "succeeded"
    with pytest.raises(ConfigurationError, match="rows of child; set foreign_keys = true"):
        lite.effect(sql)
    lite.effect(sql, foreign_keys=True)
    assert (lite.states(1), lite.sql("SELECT * FROM child")) == ("succeeded", [])


def test_a_result_that_is_not_utf8_fails_alone(lite):
    lite.effect("SELECT CASE WHEN :v THEN CAST(x'ff' AS TEXT) END")
    assert lite.states(1, 0) == "failed succeeded"


@pytest.mark.parametrize(
    ("mode", "guarantee", "sync"), [("WAL", "fenced", 2), ("DELETE", "fenced", 3), ("MEMORY", "keyed", 3)]
)
def test_the_journal_mode_in_force_decides_the_guarantee(lite, mode, guarantee, sync):
    resource = lite.effect(
        "SELECT * FROM pragma_synchronous",
        schema=f"PRAGMA journal_mode={mode}; PRAGMA synchronous=OFF",
        allow_keyed=True,
    )
    assert resource.guarantee == guarantee
    assert lite.send(1)[0].result == b'{"synchronous":%d}' % sync


@pytest.mark.parametrize(("root", "inner", "guarantee"), [("ext4", "nfs4", "keyed"), ("nfs4", "ext4", "fenced")])
def test_a_sqlite_file_on_a_network_file_system_loses_the_fenced_guarantee(
    lite, tmp_path, monkeypatch, root, inner, guarantee
):
    mounts = tmp_path / "mounts"
    mounts.write_text(f"a / {root} rw 0 0\nb {tmp_path} {inner} rw 0 0\n")
    monkeypatch.setattr(sqlite_connection, "MOUNTS", mounts)
    assert lite.effect("SELECT 1", allow_keyed=True).guarantee == guarantee


def test_a_sqlite_file_that_a_crash_could_corrupt_is_not_claimed(lite):
    with pytest.raises(ResourceUnavailable, match="not safe to use: journal_mode is memory"):
        lite.effect("SELECT 1", schema="PRAGMA journal_mode=MEMORY")
    assert lite.sql("SELECT * FROM fencepost_fence") == []


@pytest.mark.parametrize("kind", ['kind = "sqlite"\npath = "a.db"', 'kind = "postgres"\nurl = "postgresql:///a"'])
@pytest.mark.parametrize(
    ("sql", "problems"), [("\\ufeffSELECT 1;", 0), ("PRAGMA user_version", 1), ("SELECT 1; SELECT 2", 1)]
)
def test_check_config_judges_sql_as_the_node_does(tmp_path, kind, sql, problems):
    configuration = configured(tmp_path, f'[resources.db]\n{kind}\neffects.put.sql = "{sql}"\n')
    assert len(check_definitions(configuration)[0]) == problems


@pytest.mark.parametrize("password", ["2@hunter/2", "2@hunter#2", "2@hunter?2"])
def test_a_password_that_no_framework_could_read_is_explained_and_not_shown(password):
    resource = Settings(name="db", url_env="URL")
    with pytest.raises(ConfigurationError, match="%23") as caught:
        resource.address({"URL": f"postgresql://shop:{password}@127.0.0.1:5432/shop"})
    assert "hunter" not in "".join(traceback.format_exception(caught.value))


@pytest.mark.parametrize(("password", "warnings"), [("hunter#2", 1), ("hunter%232", 0)])
def test_check_config_says_how_it_reads_a_password_that_is_not_encoded(password, warnings):
    found = list(Settings(name="db", url_env="URL").check({"URL": f"postgresql://shop:{password}@127.0.0.1/shop"}))
    assert [(each.warning, each.unusable) for each in found if "%23" in each.text] == [(True, False)] * warnings
    assert "hunter" not in str(found)


def test_valid_urls_are_accepted():
    tails = ["u:p%23:x@[::1]:5432/d", "a:1,b:2/d?user=me@corp.example", "/d?host=/run/pg", "u@%2Frun%2Fpg/d", "h:1/a@b"]
    urls = [*(f"postgresql://{tail}" for tail in tails), "redis://:p@ss@h:1/0", "unix://u:p@/run/redis.sock"]
    assert list(filter(is_malformed, urls)) == []


@pytest.mark.parametrize("hosts", ["a,[::1]:2", "[::1],a:1", "[::1]:1,[::2]:2"])
def test_a_list_of_hosts_may_hold_ipv6_addresses(hosts):
    url = f"postgresql://u:hunter%2F2@{hosts}/d"
    assert Settings(name="db", url_env="URL").address({"URL": url}) == url
    assert place_of(url) == f"{hosts}/d"
    assert list(Settings(name="db", url=f"postgresql://{hosts}/d").validate({"url": ""})) == []
    assert is_malformed(f"postgresql://u:hunter/2@{hosts}/d")


@pytest.mark.parametrize("head", ["INSERT INTO t", ""])
def test_an_endless_sqlite_statement_is_interrupted_alone(lite, head):
    count_to = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i <> :v) SELECT max(i) FROM n"
    lite.effect(f"{head} {count_to}", schema="CREATE TABLE t (v)", statement_timeout_ns=10_000_000)
    assert lite.states(1, -1, 2) == "succeeded retry succeeded"
    assert lite.sql("SELECT v FROM t") == ([(1,), (2,)] if head else [])


def test_a_reused_id_does_not_block_earlier_attempts_of_its_lane(db):
    resource = db.open(db.subject.node("ledger", "cluster"))
    db.run(resource.execute(token(1), "n1", [attempt("old", 1)]))
    batch = [
        attempt("a", 2, lane="k"),
        attempt("old", 3, lane="k")._replace(digest=b"other"),
        attempt("b", 4, lane="k"),
    ]
    outcomes = db.run(resource.execute(token(1), "n1", batch))
    assert [each.status.name for each in outcomes] == ["SUCCEEDED", "FAILED", "NOT_ATTEMPTED"]
    assert db.run(resource.execute(token(1), "n1", batch[:1]))[0].replayed
