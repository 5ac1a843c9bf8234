"""``check_state_machine`` passes correct state machines and finds faulty ones."""

import json
import random
import threading
from dataclasses import dataclass
from datetime import UTC, date, datetime
from decimal import Decimal

import pytest

from fencepost import ConfigurationError
from fencepost.testing import StateMachineFaulty, check_state_machine

pytestmark = pytest.mark.slow

NAMES = ["ann", "bob", "cy", "dee", "eve", "flo", "-bob", "gus", "-ann", "hal"]


class Guests:
    """A correct state machine that holds a set of names. The command "x" adds the name x, and "-x" removes it."""

    changes = 0

    def __init__(self):
        self.names = set()
        self.lock = threading.Lock()

    def apply(self, index: int, term: int, command: str) -> int:
        self.changes += 1
        self.names = self.names - {command[1:]} if command[0] == "-" else self.names | {command}
        return len(self.names)

    def snapshot(self):
        return [json.dumps([self.changes, list(self.names)]).encode()]

    def restore(self, chunks):
        self.changes, names = json.loads(b"".join(chunks))
        self.names = set(names)


class Draws(Guests):
    def apply(self, index: int, term: int, command: str) -> float:
        return super().apply(index, term, command) + random.random()


class IteratesOverASet(Guests):
    def apply(self, index: int, term: int, command: str) -> list[str]:
        super().apply(index, term, command)
        return list(set(sorted(self.names)))  # noqa: C414 - the order then depends only on the hash seed


class ReadsTheDate(Guests):
    def apply(self, index: int, term: int, command: str) -> int:
        return super().apply(index, term, command) + date.today().year


class ReadsTheDatetime(Guests):
    def apply(self, index: int, term: int, command: str) -> int:
        return super().apply(index, term, command) + datetime.now(UTC).year


class UsesTheLocalZone(Guests):
    def apply(self, index: int, term: int, command: str) -> int:
        return super().apply(index, term, command) + datetime.fromtimestamp(0).minute


class SnapshotsText(Guests):
    def snapshot(self):
        return [chunk.decode() for chunk in super().snapshot()]

    def restore(self, chunks):
        super().restore(chunk.encode() for chunk in chunks)


class LeavesAChunkUnread(Guests):
    def snapshot(self):
        return [*super().snapshot(), b"end"]

    def prepare(self, chunks):
        return [next(chunks)]

    adopt = Guests.restore


class DigestsAsText(Guests):
    def state_digest(self):
        return str(self.changes)


class ForgetsAField(Guests):
    def restore(self, chunks):
        self.names = set(json.loads(b"".join(chunks))[1])


class Merges(Guests):
    def restore(self, chunks):
        before = self.names
        super().restore(chunks)
        self.names |= before


class SnapshotsLazily(Guests):
    def snapshot(self):
        return (Guests.snapshot(self)[0] for _ in range(1))


class Raises(Guests):
    def apply(self, index: int, term: int, command: str) -> int:
        return 1 // (3 - index)


def test_correct_machine_passes():
    check_state_machine(Guests, NAMES * 10, other_processes=False)


@pytest.mark.endure
def test_correct_machine_passes_in_other_processes():
    check_state_machine(Guests, NAMES)


@pytest.mark.parametrize(
    ("machine", "message"),
    [
        (Draws, "not deterministic: in a second run, after 1 proposals result is"),
        pytest.param(
            IteratesOverASet, "not deterministic: in a process with another hash seed", marks=pytest.mark.endure
        ),
        pytest.param(
            ReadsTheDate,
            "not deterministic: in a process with another hash seed and date, after 1 proposals result",
            marks=pytest.mark.endure,
        ),
        pytest.param(ReadsTheDatetime, "not deterministic: in a process with another", marks=pytest.mark.endure),
        (SnapshotsText, r"SnapshotsText\.snapshot\(\) gave no chunks of bytes"),
        (LeavesAChunkUnread, "more chunks .* than its machine reads"),
        (DigestsAsText, r"state_digest\(\) does not return bytes"),
        (ForgetsAField, r"the snapshot does not restore the state: .* state\.changes is 0 instead of 1"),
        (Merges, r"restore does not replace the earlier state: .* state\.names is"),
        (SnapshotsLazily, "the snapshot refers to state that changes later"),
        (Raises, "proposal 3 raised ZeroDivisionError"),
    ],
)
def test_faulty_machine_is_found(machine, message):
    with pytest.raises(StateMachineFaulty, match=message):
        check_state_machine(machine, NAMES)


@pytest.mark.endure
def test_the_local_time_zone_is_a_fault_only_on_request():
    check_state_machine(UsesTheLocalZone, NAMES)
    with pytest.raises(StateMachineFaulty, match="not deterministic: in a process with another"):
        check_state_machine(UsesTheLocalZone, NAMES, other_zones=True)


@dataclass(slots=True)
class Account:
    balance: object


class Bank:
    """A faulty state machine, whose snapshot turns a Decimal inside an object with ``__slots__`` into a float."""

    def __init__(self):
        self.accounts = {}

    def apply(self, index: int, term: int, command: str) -> None:
        self.accounts[command] = Account(Decimal("0.10"))

    def snapshot(self):
        return [json.dumps({name: float(each.balance) for name, each in self.accounts.items()}).encode()]

    def restore(self, chunks):
        self.accounts = {name: Account(value) for name, value in json.loads(b"".join(chunks)).items()}


def test_nested_difference_is_reported_unless_the_state_function_excludes_it():
    with pytest.raises(StateMachineFaulty, match=r"accounts\['a'\]\.balance is 0.1 instead of Decimal\('0.10'\)"):
        check_state_machine(Bank, ["a"])
    check_state_machine(Bank, ["a"], state=lambda bank: set(bank.accounts), other_processes=False)


def test_machine_that_another_process_cannot_import_is_not_passed_silently():
    with pytest.raises(ConfigurationError, match="cannot import"):
        check_state_machine(lambda: Guests(), NAMES)
