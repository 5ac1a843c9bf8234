"""Leaders in separate processes that are killed, are frozen, or run concurrently."""

import os
import random
import signal
import sqlite3
import subprocess
import sys
from contextlib import closing
from pathlib import Path

import pytest

from fencepost.base.errors import Outcome, ResourceUnavailable
from fencepost.base.token import FencingToken
from fencepost.outbox.resource import AttemptStatus, Fence
from fencepost.resources.common.ledger.audit import check_ledger, read_ledger
from fencepost.resources.sqlite.adapter import SqliteResource
from fencepost.resources.sqlite.effect import SqliteEffect

from ..processes import start_process
from .adapters import make_adapter
from .child import SCHEMA, SQL, attempt_at

pytestmark = pytest.mark.endure

SOURCES = Path(__file__).resolve().parents[2] / "src"
CHILD = Path(__file__).with_name("child.py")


class Leader:
    def __init__(self, path: Path, term: int, mode: str, first: int = 1, last: int = 10) -> None:
        self.process = start_process(
            [sys.executable, "-P", str(CHILD), str(path), str(term), f"n{term}", mode, str(first), str(last)],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.DEVNULL,
            text=True,
            env={**os.environ, "PYTHONPATH": str(SOURCES)},
        )

    def hears(self) -> str:
        assert self.process.stdout is not None
        return self.process.stdout.readline().strip()

    def rest(self) -> list[str]:
        assert self.process.stdout is not None
        return self.process.stdout.read().split("\n")

    def go_on(self) -> None:
        assert self.process.stdin is not None
        self.process.stdin.write("\n")
        self.process.stdin.flush()

    def signal(self, number: signal.Signals) -> None:
        self.process.send_signal(number)

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()


class Leaders:
    def __init__(self, path: Path) -> None:
        self.path = path

    def start(self, term: int, mode: str = "plain", first: int = 1, last: int = 10) -> Leader:
        return Leader(self.path, term, mode, first, last)


@pytest.fixture
def leaders(tmp_path: Path) -> Leaders:
    return Leaders(tmp_path / "ledger.db")


def world(path: Path) -> list[str]:
    with closing(sqlite3.connect(path)) as connection:
        return [operation for (operation,) in connection.execute("SELECT operation FROM entries ORDER BY place")]


def accepted(path: Path) -> list[str]:
    """The ledger's contents, after checking that it passes the audit and matches the effects."""
    ledger = read_ledger(path)
    assert check_ledger(ledger) == []
    operations = [each.operation_id for each in ledger.operations]
    assert world(path) == operations
    return operations


def here(path: Path) -> SqliteResource:
    return make_adapter(
        SqliteResource, "ledger", path=path, effects={"run": SqliteEffect(SQL)}, schema=SCHEMA, busy_timeout_ms=50
    )


async def test_a_kill_before_commit_leaves_nothing(leaders: Leaders) -> None:
    """Fence, record and effect are one transaction, so a kill in between leaves none of them."""
    leader = leaders.start(7, "between")
    assert [leader.hears(), leader.hears()] == ["claimed", "between"]
    leader.kill()
    assert accepted(leaders.path) == []
    successor = here(leaders.path)
    await successor.open()
    assert await successor.claim(FencingToken(1, 8), "n8") == Fence(FencingToken(1, 7), "n7")
    outcomes = await successor.execute(FencingToken(1, 8), "n8", [attempt_at(index) for index in range(1, 11)])
    await successor.close()
    assert {(outcome.status, outcome.replayed) for outcome in outcomes} == {(AttemptStatus.SUCCEEDED, False)}
    assert accepted(leaders.path) == [f"a{index}" for index in range(1, 11)]


async def test_a_kill_after_commit_keeps_everything(leaders: Leaders) -> None:
    """The effect was applied but not reported. The successor gets the first result."""
    leader = leaders.start(7, "between", last=20)
    assert [leader.hears(), leader.hears()] == ["claimed", "between"]
    leader.go_on()
    assert leader.hears().startswith("a1=SUCCEEDED")
    assert leader.hears() == "between"
    leader.kill()
    assert accepted(leaders.path) == [f"a{index}" for index in range(1, 11)]
    successor = here(leaders.path)
    await successor.open()
    outcomes = await successor.execute(FencingToken(1, 8), "n8", [attempt_at(index) for index in range(1, 21)])
    await successor.close()
    assert [outcome.replayed for outcome in outcomes] == [True] * 10 + [False] * 10
    assert accepted(leaders.path) == [f"a{index}" for index in range(1, 21)]


async def test_a_holder_frozen_inside_its_transaction_is_reported_and_harmless(leaders: Leaders) -> None:
    """A limit of SQLite: a frozen process keeps the write lock until it ends."""
    frozen = leaders.start(1, "between")
    assert [frozen.hears(), frozen.hears()] == ["claimed", "between"]
    frozen.signal(signal.SIGSTOP)
    successor = here(leaders.path)
    with pytest.raises(ResourceUnavailable) as caught:
        await successor.open()
    assert caught.value.outcome is Outcome.RETRY
    frozen.kill()
    await successor.open()
    await successor.claim(FencingToken(1, 2), "n2")
    await successor.close()
    assert accepted(leaders.path) == []


@pytest.mark.requirement(71)
async def test_a_leader_frozen_in_its_effect_is_refused_by_the_ledger(leaders: Leaders) -> None:
    """The leader's process is stopped with a real SIGSTOP, and its write is refused after it resumes."""
    old = leaders.start(1, "think")
    assert [old.hears(), old.hears()] == ["claimed", "thinking"]
    old.signal(signal.SIGSTOP)
    new = here(leaders.path)
    await new.open()
    assert await new.claim(FencingToken(1, 2), "n2") == Fence(FencingToken(1, 1), "n1")
    old.signal(signal.SIGCONT)
    old.go_on()
    assert old.hears() == "STALE_LEADER"
    await new.execute(FencingToken(1, 2), "n2", [attempt_at(index) for index in range(1, 11)])
    await new.close()
    assert accepted(leaders.path) == [f"a{index}" for index in range(1, 11)]
    (refusal,) = read_ledger(leaders.path).refusals
    assert (refusal.token, refusal.stored) == (FencingToken(1, 1), FencingToken(1, 2))
    assert refusal.operations == [f"a{index}" for index in range(1, 11)]


async def test_a_new_leader_recognises_an_effect_that_the_old_leader_committed_first(leaders: Leaders) -> None:
    """The old leader commits its effect before the new leader claims. The new leader does not repeat the effect."""
    old = leaders.start(1, "think")
    assert [old.hears(), old.hears()] == ["claimed", "thinking"]
    old.go_on()
    assert old.hears().startswith("a1=SUCCEEDED")
    new = leaders.start(2)
    assert new.rest()[0] == "claimed"
    assert accepted(leaders.path) == [f"a{index}" for index in range(1, 11)]
    assert {each.token.term for each in read_ledger(leaders.path).operations} == {1}


@pytest.mark.scenario("S48")
@pytest.mark.requirement(79)
@pytest.mark.parametrize("seed", range(3))
def test_two_leaders_writing_to_one_file_concurrently_apply_each_operation_once(leaders: Leaders, seed: int) -> None:
    """Two processes execute the same 300 operations, and the newer one joins midway."""
    old = leaders.start(1, last=300)
    for _ in range(random.Random(seed).randrange(1, 25)):
        old.hears()
    new = leaders.start(2, last=300)
    told = [*new.rest(), *old.rest()]
    assert "end" in told
    assert accepted(leaders.path) == [f"a{index}" for index in range(1, 301)]
    assert read_ledger(leaders.path).fences[0].token == FencingToken(1, 2)


@pytest.mark.parametrize("seed", range(4))
def test_operations_are_applied_once_although_successive_leaders_are_killed(leaders: Leaders, seed: int) -> None:
    """Successive leaders are killed after a few answers. Every answered operation is applied exactly once."""
    chance = random.Random(seed)
    answered: set[str] = set()
    for term in range(1, 5):
        leader = leaders.start(term, last=400)
        for _ in range(chance.randrange(0, 30)):
            answered.update(each.removesuffix("=SUCCEEDED") for each in leader.hears().split() if "=" in each)
        leader.kill()
        if leaders.path.exists() and answered:
            assert answered <= set(accepted(leaders.path))
    last = leaders.start(9, last=400)
    assert "end" in last.rest()
    assert accepted(leaders.path) == [f"a{index}" for index in range(1, 401)]


def test_a_full_disk_at_commit_leaves_only_whole_batches(leaders: Leaders) -> None:
    """The disk fills up at COMMIT, when SQLite writes. Unanswered operations can be retried."""
    told = leaders.start(1, "limited", last=200).rest()
    answered = " ".join(told[: told.index("full, unknown")]).count("SUCCEEDED")
    assert 0 < answered < 200, "the limit must strike half-way"
    assert "end" in told
    assert accepted(leaders.path) == [f"a{index}" for index in range(1, 201)]
