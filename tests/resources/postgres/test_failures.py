"""PostgreSQL failures: frozen holders, cut connections, and servers that restart, freeze or lose data."""

import asyncio
import contextlib
import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import asyncpg
import pytest

from fencepost.base.errors import Outcome, ResourceUnavailable, StaleLeader
from fencepost.base.token import FencingToken
from fencepost.outbox.resource import AttemptStatus, Fence, Guarantee
from fencepost.resources.postgres.adapter import PostgresResource
from fencepost.resources.postgres.effect import PostgresEffect

from ...processes import start_process
from ...servers.postgres import PostgresServer, postgres, postgres_server
from ...servers.program import running
from ...servers.relay import relay_to
from ...waiting import eventually
from ..adapters import make_adapter
from ..restarts import check_restarts_under_load
from ..server_subjects import MS, PostgresSubject
from ..subjects import attempt, token
from .child import SCHEMA, SQL, attempt_at

__all__ = ["postgres", "postgres_server"]

pytestmark = [pytest.mark.servers, pytest.mark.endure]

SOURCES = Path(__file__).resolve().parents[3] / "src"
CHILD = Path(__file__).with_name("child.py")


@pytest.fixture(scope="module")
def own_server() -> Iterator[PostgresServer]:
    """A server that tests may restart with other settings."""
    with running(PostgresServer) as server:
        yield server


@pytest.fixture
def restartable(own_server: PostgresServer) -> Iterator[PostgresServer]:
    own_server.empty()
    yield own_server
    own_server.restart()


class Frozen:
    """A leader of term 1, stopped by SIGSTOP inside its transaction."""

    def __init__(self, url: str) -> None:
        self.process = start_process(
            [sys.executable, str(CHILD), url, "1", "n1"],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.DEVNULL,
            text=True,
            env={**os.environ, "PYTHONPATH": str(SOURCES)},
        )

    def freeze(self) -> None:
        assert [self.hears(), self.hears()] == ["claimed", "between"]
        self.process.send_signal(signal.SIGSTOP)

    def hears(self) -> str:
        assert self.process.stdout is not None
        return self.process.stdout.readline().strip()

    def wake(self) -> None:
        self.process.send_signal(signal.SIGCONT)
        assert self.process.stdin is not None
        self.process.stdin.write("\n\n")
        self.process.stdin.flush()


@pytest.fixture
def frozen(postgres: PostgresServer) -> Frozen:
    return Frozen(postgres.url)


def world(server: PostgresServer) -> list[str]:
    return [row["operation"] for row in server.query("SELECT operation FROM entries ORDER BY place")]


async def test_a_holder_frozen_in_its_transaction_blocks_only_until_its_idle_timeout(
    postgres: PostgresServer, frozen: Frozen
) -> None:
    """With a real SIGSTOP: the server ends the idle session, which releases its row lock."""
    frozen.freeze()
    successor = make_adapter(
        PostgresResource, "ledger", url=postgres.url, effects={"run": PostgresEffect(SQL)}, schema=SCHEMA
    )
    await successor.open()
    # The holder's idle timeout is 0.5 s, and the successor's lock timeout is 4 s.
    assert await successor.claim(token(2), "n2") == Fence(token(1), "n1")
    assert world(postgres) == []
    frozen.wake()
    assert frozen.hears() == "RESOURCE_UNAVAILABLE retry"  # The connection was closed before it sent COMMIT.
    assert frozen.hears() == "STALE_LEADER refused"
    outcomes = await successor.execute(token(2), "n2", [attempt_at(index) for index in range(1, 11)])
    await successor.close()
    assert {(outcome.status, outcome.replayed) for outcome in outcomes} == {(AttemptStatus.SUCCEEDED, False)}
    assert world(postgres) == [f"a{index}" for index in range(1, 11)]


async def test_a_leader_that_stalls_after_preparing_a_statement_is_disconnected(postgres: PostgresServer) -> None:
    """The server counts the stalled session as active and never times it out, so the successor must end it.

    Other programs' sessions in the same state are left alone.
    """
    subject = PostgresSubject(postgres)
    stalled, successor = subject.node(), subject.node(lock_timeout_ns=200 * MS, idle_timeout_ns=100 * MS)
    await stalled.open()
    await stalled.claim(token(1), "n1")
    bystander, session = await asyncpg.connect(postgres.url), await stalled._connection.open()
    try:
        await bystander.prepare("SELECT 1")
        await session.execute(f"{stalled._connection._begin}; SELECT 1 FROM fencepost.fence FOR UPDATE")
        await session.prepare("SELECT 1")
        for _ in range(75):  # The lock waits of all these tries add up to more than the stalled session's timeouts.
            with contextlib.suppress(ResourceUnavailable):
                previous = await successor.claim(token(2), "n2")
                break
        else:
            pytest.fail("the stalled leader still holds the fence")
        assert previous.token == token(1)
        assert await bystander.fetchval("SELECT 7") == 7
    finally:
        for each in (bystander, stalled, successor):
            await each.close()


async def test_a_wait_for_the_fence_times_out_and_is_reported(postgres: PostgresServer) -> None:
    """Another program's session has none of fencepost's timeouts, and may lock the fence row indefinitely."""
    subject = PostgresSubject(postgres)
    resource = subject.node(lock_timeout_ns=200 * MS)
    await resource.open()
    await resource.claim(token(1), "n1")
    other = await asyncpg.connect(postgres.url)
    await other.execute("BEGIN; SELECT 1 FROM fencepost.fence FOR UPDATE")
    with pytest.raises(ResourceUnavailable, match="55P03") as caught:
        await resource.execute(token(1), "n1", [attempt("a")])
    assert caught.value.outcome is Outcome.RETRY
    assert "pg_locks" in caught.value.next_step
    await other.close()
    (outcome,) = await resource.execute(token(1), "n1", [attempt("a")])
    assert outcome.status is AttemptStatus.SUCCEEDED
    await resource.close()


@pytest.mark.parametrize("delivered", [True, False])
async def test_a_connection_lost_at_commit_is_unknown_until_the_retry(
    postgres: PostgresServer, delivered: bool
) -> None:
    """Only the ledger can tell whether COMMIT arrived."""
    subject = PostgresSubject(postgres)
    async with relay_to(postgres.port) as relay:
        url = postgres.url.replace(str(postgres.port), str(relay.port))
        resource = subject.node(url=url)
        await resource.open()
        await resource.claim(token(1), "n1")
        relay.cut_at(b"COMMIT\0", delivered=delivered)
        with pytest.raises(ResourceUnavailable) as caught:
            await resource.execute(token(1), "n1", [attempt("a")])
        assert (caught.value.outcome, relay.cuts) == (Outcome.UNKNOWN, 1)
        (outcome,) = await resource.execute(token(1), "n1", [attempt("a")])
        assert (outcome.status, outcome.replayed) == (AttemptStatus.SUCCEEDED, delivered)
        assert subject.world() == ["a"]
        await resource.close()


async def test_the_server_sends_keepalives_to_a_silent_client(postgres: PostgresServer) -> None:
    """No statement or transaction timeout applies while the server waits for the rest of a request."""
    resource = PostgresSubject(postgres).node(idle_timeout_ns=5_000 * MS)
    await resource.open()
    async with resource._connection.transaction() as connection:
        found = [await connection.fetchval(f"SHOW tcp_keepalives_{each}") for each in ("idle", "interval", "count")]
    await resource.close()
    assert found == ["5", "1", "3"]


async def test_a_connection_lost_before_commit_is_certainly_not_applied(postgres: PostgresServer) -> None:
    subject = PostgresSubject(postgres)
    async with relay_to(postgres.port) as relay:
        resource = subject.node(url=postgres.url.replace(str(postgres.port), str(relay.port)))
        await resource.open()
        await resource.claim(token(1), "n1")
        relay.cut_at(b"BEGIN", delivered=True)
        with pytest.raises(ResourceUnavailable) as caught:
            await resource.execute(token(1), "n1", [attempt("a")])
        assert (caught.value.outcome, relay.cuts) == (Outcome.RETRY, 1)
        assert subject.world() == []
        await resource.close()


async def test_a_frozen_server_times_out_and_is_used_again_when_it_wakes(
    postgres: PostgresServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("fencepost.resources.postgres.connection.ANSWER_MARGIN_S", 0.2)
    subject = PostgresSubject(postgres)
    resource = subject.node(statement_timeout_ns=2_000 * MS)
    await resource.open()
    await resource.claim(token(1), "n1")
    pid = resource._connection._session.driver.get_server_pid()
    os.kill(pid, signal.SIGSTOP)
    try:
        with pytest.raises(ResourceUnavailable) as caught:
            await resource.execute(token(1), "n1", [attempt("a")])
    finally:
        os.kill(pid, signal.SIGCONT)
    assert caught.value.outcome is Outcome.RETRY
    (outcome,) = await resource.execute(token(1), "n1", [attempt("a")])
    assert (outcome.status, outcome.replayed) == (AttemptStatus.SUCCEEDED, False)
    await resource.close()


@pytest.mark.parametrize(
    "number",
    [pytest.param(signal.SIGINT, id="fast", marks=pytest.mark.endure), pytest.param(signal.SIGQUIT, id="crash")],
)
async def test_the_resource_recovers_from_server_restarts_under_load(
    restartable: PostgresServer, number: signal.Signals
) -> None:
    subject = PostgresSubject(restartable)
    resource = subject.node()
    await resource.open()

    async def restart() -> None:
        await asyncio.to_thread(restartable.end, number)
        await restartable.start()

    await check_restarts_under_load(subject, resource, restart, after=(30, 90), commands=200)


async def test_a_restored_database_must_be_claimed_before_use(postgres: PostgresServer) -> None:
    subject = PostgresSubject(postgres)
    resource = subject.node()
    await resource.open()
    await resource.claim(token(1), "n1")
    before = postgres.query("SELECT * FROM fencepost.fence")
    await resource.claim(token(2), "n1")
    postgres.query("UPDATE fencepost.fence SET term = $1", before[0]["term"])
    with pytest.raises(ResourceUnavailable, match=r"remembers token 1\.1, and had accepted 1\.2"):
        await resource.execute(token(2), "n1", [attempt("a")])
    postgres.query("DELETE FROM fencepost.fence WHERE resource = $1", "ledger")
    with pytest.raises(ResourceUnavailable, match="remembers no token at all"):
        await resource.execute(token(2), "n1", [attempt("a")])
    assert await resource.claim(token(2), "n1") is None
    (outcome,) = await resource.execute(token(2), "n1", [attempt("a")])
    assert outcome.status is AttemptStatus.SUCCEEDED
    await resource.close()


async def test_the_guarantee_follows_the_servers_durability(restartable: PostgresServer) -> None:
    restartable.restart(fsync="off")
    careful = PostgresSubject(restartable).node()
    await careful.open()
    with pytest.raises(ResourceUnavailable, match="not safe to use: the server runs with fsync off"):
        await careful.claim(token(1), "n1")
    resource = PostgresSubject(restartable).node(allow_keyed=True)
    await resource.open()
    await resource.claim(token(1), "n1")
    assert resource.guarantee is Guarantee.KEYED
    assert resource.guarantee_reason == "the server runs with fsync off: a machine crash may lose committed writes"
    restartable.restart()
    # The server's durability settings are checked again on every new connection.
    with pytest.raises(ResourceUnavailable):
        await resource.fence()
    await resource.open()
    assert (resource.guarantee, resource.guarantee_reason) == (Guarantee.FENCED, "")
    await careful.claim(token(2), "n1")
    await resource.close()
    await careful.close()


async def test_a_standby_cannot_be_claimed(restartable: PostgresServer) -> None:
    with restartable.as_standby():
        resource = PostgresSubject(restartable).node()
        with pytest.raises(ResourceUnavailable, match="is a standby"):
            await resource.open()
        await resource.close()


async def test_commits_are_durable_despite_the_roles_settings(postgres: PostgresServer) -> None:
    """The transaction also sees the previous lock holder's commit, whatever the default isolation level."""
    postgres.query(
        "ALTER ROLE owner SET synchronous_commit = off; ALTER ROLE owner SET default_transaction_isolation = "
        "'serializable'; ALTER ROLE owner SET default_transaction_read_only = on;"
    )
    try:
        sql = "SELECT current_setting('synchronous_commit') AS sync, current_setting('transaction_isolation') AS level"
        resource = PostgresSubject(postgres).node(effects={"look": sql})
        await resource.open()
        (outcome,) = await resource.execute(token(1), "n1", [attempt("a", effect="look")])
        await resource.close()
    finally:
        postgres.query("BEGIN READ WRITE; ALTER ROLE owner RESET ALL; COMMIT;")
    assert outcome.result == b'{"sync":"on","level":"read committed"}'


async def test_a_cancelled_call_leaves_no_open_transaction(postgres: PostgresServer) -> None:
    """A claim that took too long is cancelled: its transaction must end, and the next call must work."""
    subject = PostgresSubject(postgres)
    resource = subject.node()
    await resource.open()
    await resource.claim(token(1), "n1")
    other = await asyncpg.connect(postgres.url)
    await other.execute("BEGIN; SELECT 1 FROM fencepost.fence FOR UPDATE")
    call = asyncio.create_task(resource.claim(token(2), "n1"))
    waiting = "SELECT 1 FROM pg_stat_activity WHERE application_name = 'fencepost ledger' AND wait_event_type = 'Lock'"
    await asyncio.to_thread(
        eventually, lambda: postgres.query(waiting), within_s=10, what="the claim waits for the row"
    )
    call.cancel()
    with pytest.raises(asyncio.CancelledError):
        await call
    await other.close()
    with pytest.raises(StaleLeader):
        await resource.execute(FencingToken(1, 0), "n1", [])
    assert await resource.fence() == Fence(token(1), "n1")
    await resource.close()


async def test_opening_leaves_no_transaction_and_no_lock(postgres: PostgresServer) -> None:
    """Prepared statements must not keep an operator from altering tables."""
    resource = PostgresSubject(postgres).node()
    await resource.open()
    (row,) = postgres.query("SELECT pid, state, xact_start FROM pg_stat_activity WHERE application_name LIKE 'fence%'")
    assert (row["state"], row["xact_start"]) == ("idle", None)
    assert postgres.query("SELECT 1 FROM pg_locks WHERE pid = $1", row["pid"]) == []
    await resource.close()


async def test_an_internal_asyncpg_error_is_a_lost_connection(postgres: PostgresServer) -> None:
    """If the server disconnects between two steps of a request, asyncpg raises an error that is not PostgreSQL's."""

    class Lost:
        def is_closed(self) -> bool:
            return False

        async def execute(self, sql: str) -> str:
            raise asyncpg.InternalClientError("cannot switch to state 12; another operation (2) is in progress")

        def terminate(self) -> None:
            connection.terminate()

    resource = PostgresSubject(postgres).node()
    await resource.open()
    connection, resource._connection._session.driver = resource._connection._session.driver, Lost()
    with pytest.raises(ResourceUnavailable) as caught:
        await resource.execute(token(1), "n1", [attempt("a")])
    assert caught.value.outcome is Outcome.RETRY
    (outcome,) = await resource.execute(token(1), "n1", [attempt("a")])
    assert outcome.status is AttemptStatus.SUCCEEDED
    await resource.close()
