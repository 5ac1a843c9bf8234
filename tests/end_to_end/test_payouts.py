"""The story of docs/bulk.md with thousands of payouts, real processes, and leaders that are killed.

The bank keeps a hundred payouts waiting for as long as the test holds them. So each fault strikes while a run
is under way, however fast or slow the machine is.
"""

import asyncio
import csv
import inspect
import json
import signal
import threading
from collections import Counter
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from typing import Any, NamedTuple

import asyncpg
import pytest

from fencepost.jepsen.rigs.nodes import LocalCluster

from ..processes import kill_async
from ..servers.postgres import PostgresServer, postgres, postgres_server  # noqa: F401 - fixtures
from ..servers.scripted import scripted  # noqa: F401 - a fixture
from ..waiting import eventually_async
from .support import endpoints, start_fencepost, steady

pytestmark = [pytest.mark.slow, pytest.mark.servers]

PAYOUTS = 2000
ENCODING = "cp1252"
HEADER = ["Reference", "Payee Name", "Amount Cents"]
OPTIONS = ("--map", "id=Reference", "--map", "payee=Payee Name", "--map", "cents=Amount Cents", "--encoding", ENCODING)
FILES = ("--results", "results.csv", "--resume-file", "payouts.resume")
PAYEES = ("North Mill", "Café Süd", "Hill; Dale", 'The "Elm" Garage')
WITHIN_S = 90
CONCURRENCY = 16


class Payout(NamedTuple):
    reference: str
    payee: str
    cents: int


OWED = [Payout(f"P-{number}", f"{PAYEES[number % 4]} {number}", 100 + number) for number in range(PAYOUTS)]
EXPORTED = [each._replace(cents=-each.cents) if number % 5 == 3 else each for number, each in enumerate(OWED)]
"""Every fifth amount has the wrong sign, and the bank refuses it."""
WRONG = [each.reference for each in EXPORTED if each.cents < 0]


class Booking(NamedTuple):
    operation_id: str
    payout: Payout
    receipt: int


class PostgresBank:
    """The table has no unique key, so a payout that is made twice has two rows."""

    refusal = "only_positive"

    def __init__(self, server: PostgresServer) -> None:
        self._server = server
        server.query("""
            CREATE TABLE payouts (
                operation text, reference text, payee text, cents bigint CONSTRAINT only_positive CHECK (cents > 0),
                receipt serial);
            CREATE FUNCTION wait_if_held() RETURNS trigger LANGUAGE plpgsql AS
                'BEGIN PERFORM pg_advisory_xact_lock_shared(substr(NEW.reference, 3)::int / 100); RETURN NEW; END';
            CREATE TRIGGER held AFTER INSERT ON payouts FOR EACH ROW EXECUTE FUNCTION wait_if_held();
        """)
        self.definitions = f"""
            [resources.bank]
            kind = "postgres"
            url = "{server.url}"
            lock_timeout = "{WITHIN_S}s"
            statement_timeout = "{WITHIN_S}s"
            effects.pay.sql = "INSERT INTO payouts VALUES (:operation_id, :id, :payee, :cents) RETURNING receipt"
        """

    @asynccontextmanager
    async def holding(self, first: int) -> AsyncIterator[Any]:
        """Yields a function that says whether one of them has been written, and waits for its commit."""
        connection = await asyncpg.connect(self._server.url)
        try:
            await connection.execute("SELECT pg_advisory_lock($1)", first // 100)
            waiting = "SELECT count(*) FROM pg_locks WHERE locktype = 'advisory' AND objid = $1 AND NOT granted"
            yield lambda: connection.fetchval(waiting, first // 100)
        finally:
            await connection.close()

    def books(self) -> list[Booking]:
        return [Booking(row[0], Payout(*row[1:4]), row[4]) for row in self._server.query("SELECT * FROM payouts")]

    @staticmethod
    def receipt(result: Any) -> int:
        return result["receipt"]


class HttpBank:
    """Like a payment provider, it repeats its first answer to each key, even if that was a refusal."""

    refusal = "422"

    def __init__(self, server: Any) -> None:
        self._changed = threading.Condition()
        self._answers: dict[str, tuple[bytes, int, Any]] = {}
        self._books: list[Booking] = []
        self._held: set[int] = set()
        self._arrived: Counter[int] = Counter()
        server.answer = self._answer
        server.socket.listen(128)
        server.handle_error = lambda *_: None  # A killed leader leaves broken connections.
        self.definitions = f"""
            [resources.bank]
            kind = "http"
            guarantee = "keyed"
            url = "{server.url}"
            key_quotes = false
            concurrency = {CONCURRENCY}
            effects.pay.path = "/payouts"
        """

    def _answer(self, request: Any) -> tuple[int, dict[str, str], bytes]:
        key, body = request.headers["Idempotency-Key"], json.loads(request.body)
        payout = Payout(body["id"], body["payee"], int(body["cents"]))
        with self._changed:
            # Without this mark, a refusal that a new leader gets could be a gateway's, and would leave doubt.
            headers = {"Idempotent-Replayed": "true"} if key in self._answers else {}
            if key not in self._answers:
                self._answers[key] = (request.body, *self._pay(key, payout))
            first_body, status, answer = self._answers[key]
            if first_body != request.body:
                status, answer = 400, {"error": "the key was used for another request"}
            hundred = int(payout.reference[2:]) // 100
            self._arrived[hundred] += 1
            self._changed.wait_for(lambda: hundred not in self._held)
        return status, {"Content-Type": "application/json", **headers}, json.dumps(answer).encode()

    def _pay(self, key: str, payout: Payout) -> tuple[int, Any]:
        if payout.cents <= 0:
            return 422, {"error": "the amount must be positive"}
        self._books.append(Booking(key, payout, len(self._books) + 1))
        return 201, {"receipt": len(self._books)}

    @asynccontextmanager
    async def holding(self, first: int) -> AsyncIterator[Any]:
        """Yields a function that says whether all of the leader's requests are here, and wait for their answers.

        If a leader were killed before it had sent a dispatched request, the next leader would get an unmarked refusal.
        That leaves the command in doubt, which only an operator can settle.
        """
        with self._changed:
            self._held.add(hundred := first // 100)
            self._arrived[hundred] = 0
        try:
            yield lambda: self._arrived[hundred] >= CONCURRENCY
        finally:
            with self._changed:
                self._held.remove(hundred)
                self._changed.notify_all()

    def books(self) -> list[Booking]:
        with self._changed:
            return list(self._books)

    @staticmethod
    def receipt(result: Any) -> int:
        return result["body"]["receipt"]


Bank = PostgresBank | HttpBank


@pytest.fixture(params=["postgres", "http"])
def bank(request: pytest.FixtureRequest) -> Bank:
    if request.param == "postgres":
        return PostgresBank(request.getfixturevalue("postgres"))
    return HttpBank(request.getfixturevalue("scripted"))


class Office:
    """The folder with the files, and the terminals in which they are submitted."""

    def __init__(self, folder: Path, cluster: LocalCluster) -> None:
        self._folder, self._cluster = folder, cluster

    def save(self, name: str, rows: list[Any]) -> None:
        with (self._folder / name).open("w", encoding=ENCODING, newline="") as file:
            csv.writer(file, delimiter=";").writerows(rows)

    def open(self, name: str) -> list[list[str]]:
        with (self._folder / name).open(encoding=ENCODING, newline="") as file:
            return list(csv.reader(file, delimiter=";", strict=True))

    @asynccontextmanager
    async def running(self, name: str, *options: str) -> AsyncIterator[asyncio.subprocess.Process]:
        submit = ("submit", "bank", "pay", "--bulk", f"@{name}", "--endpoints", endpoints(self._cluster), "-o", "json")
        process = await start_fencepost(*submit, *OPTIONS, *options, cwd=self._folder)
        try:
            yield process
        finally:
            await kill_async(process)

    async def submit(self, name: str, *options: str) -> dict[str, Any]:
        async with self.running(name, *options) as process:
            return await summary_of(process)

    def lines(self, name: str) -> int:
        return (self._folder / name).read_bytes().count(b"\n") if (self._folder / name).exists() else 0

    async def kill_leader(self) -> None:
        """The node is started again at once, so that the next kill also leaves a majority."""
        leader = (await self._cluster.all_ready())["node_id"]
        self._cluster.kill(leader)
        self._cluster.start(leader)


async def summary_of(process: asyncio.subprocess.Process) -> dict[str, Any]:
    async with asyncio.timeout(WITHIN_S):
        stdout, stderr = await process.communicate()
    assert stdout, stderr.decode()
    return json.loads(stdout) | {"exit": process.returncode}


def expect(summary: dict[str, Any], **expected: Any) -> None:
    assert {key: summary[key] for key in expected} == expected, {**summary, "problems": summary["problems"][:3]}


def outcomes(rows: list[list[str]], payouts: list[Payout], bank: Bank) -> Counter[str]:
    """Check that the results file has these payouts in order, and agrees with the books. Returns its states."""
    assert rows[0] == [*HEADER, "fencepost_id", "fencepost_state", "fencepost_result", "fencepost_error"]
    assert [Payout(row[0], row[1], int(row[2])) for row in rows[1:]] == payouts
    books = {each.payout.reference: each for each in bank.books()}
    for payout, (operation_id, state, result, error) in zip(payouts, (row[3:] for row in rows[1:]), strict=True):
        if state == "succeeded":
            assert books[payout.reference] == (operation_id, payout, bank.receipt(json.loads(result)))
            assert not error
        elif state == "failed":
            assert payout.reference not in books
            assert bank.refusal in error
        elif state == "not submitted":
            assert payout.reference not in books
    return Counter(row[4] for row in rows[1:])


def paid(bank: Bank) -> Counter[Payout]:
    return Counter(each.payout for each in bank.books())


async def until(look: Any, what: str, *runs: asyncio.subprocess.Process) -> None:
    """Wait for a condition, before which none of the runs may end."""

    async def check() -> Any:
        for run in runs:
            assert run.returncode is None, f"a run has ended before {what}: {(await summary_of(run))['stopped']}"
        return await found if inspect.isawaitable(found := look()) else found

    await eventually_async(check, within_s=WITHIN_S, what=what)


async def pay_until_interrupted(office: Office, bank: Bank) -> None:
    async with AsyncExitStack() as terminal, bank.holding(1200) as second_is_reached:
        async with bank.holding(500) as first_is_reached:
            run = await terminal.enter_async_context(office.running("payouts.csv", *FILES))
            await until(first_is_reached, "the first held payouts", run)
            await office.kill_leader()
        await until(second_is_reached, "the second held payouts", run)
        run.send_signal(signal.SIGINT)
        summary = await summary_of(run)
        expect(summary, exit=130, interrupted=True, lines=PAYOUTS, refused=0)
        assert summary["reroutes"]
        states = outcomes(office.open("results.csv"), EXPORTED, bank)
    assert states.keys() == {"succeeded", "failed", "unknown", "not submitted"}
    assert (states["unknown"], states["not submitted"]) == (summary["unknown"], summary["not_submitted"])


async def replace_from_two_terminals(office: Office, bank: Bank) -> None:
    replace, recorded = ("corrected.csv", "--replace", "failed", "--resume-file"), office.lines("payouts.resume")
    async with AsyncExitStack() as terminals:
        async with bank.holding(1500) as is_reached:  # More than one window of replacements comes before these.
            runs = [
                await terminals.enter_async_context(office.running(*replace, resume_file, "--results", results))
                for resume_file, results in (("payouts.resume", "first.csv"), ("other.resume", "second.csv"))
            ]
            await until(is_reached, "the held replacements", *runs)
            await until(lambda: office.lines("payouts.resume") > recorded, "the first terminal's progress", *runs)
            await until(lambda: office.lines("other.resume") > 1, "the second terminal's progress", *runs)
            await office.kill_leader()
        summaries = await asyncio.gather(*map(summary_of, runs))
    for summary in summaries:
        expect(summary, exit=0, lines=PAYOUTS, problems=[])
        assert summary["reroutes"]


async def test_an_export_is_paid_exactly_despite_killed_leaders_an_interruption_and_repeats(
    make_cluster: Any, tmp_path: Path, bank: Bank
) -> None:
    cluster = make_cluster(**steady(bank.definitions))
    cluster.start()
    await cluster.all_ready()
    office, good = Office(tmp_path, cluster), PAYOUTS - len(WRONG)
    office.save("payouts.csv", [HEADER, *EXPORTED])
    expect(await office.submit("payouts.csv", "--dry-run"), exit=0, new=PAYOUTS, unchecked=[])
    assert not paid(bank)

    await pay_until_interrupted(office, bank)
    resumed = await office.submit("payouts.csv", *FILES)
    expect(resumed, exit=8, lines=PAYOUTS, failed=len(WRONG), refused=0, not_submitted=0, unknown=0)
    assert resumed["resumed"]
    rows = office.open("results.csv")
    assert outcomes(rows, EXPORTED, bank) == {"succeeded": good, "failed": len(WRONG)}
    assert paid(bank) == Counter(each for each in EXPORTED if each.cents > 0)

    office.save("corrected.csv", [[*row[:2], row[2].lstrip("-"), *row[3:]] for row in rows])
    expect(await office.submit("corrected.csv", "--dry-run"), exit=6, conflicts=len(WRONG), replayed=good)
    check = await office.submit("corrected.csv", "--dry-run", "--replace", "failed")
    expect(check, exit=0, replaced=len(WRONG), replayed=good)
    await replace_from_two_terminals(office, bank)
    repeated = await office.submit("corrected.csv", "--replace", "failed", "--results", "final.csv")
    expect(repeated, exit=0, replayed=PAYOUTS, replaced=0)

    assert paid(bank) == Counter(OWED)
    final = office.open("final.csv")
    assert outcomes(final, OWED, bank) == {"succeeded": PAYOUTS}
    assert [row[3] for row in final[1:]] == [each.reference + "~r1" * (each.cents < 0) for each in EXPORTED]
    assert office.open("first.csv") == office.open("second.csv") == final
