"""The audit finds violations in the ledgers of faulty resources, and each of its rules works alone."""

import sqlite3
from collections.abc import Sequence
from contextlib import closing
from pathlib import Path

import pytest

from fencepost.base.errors import CheckFailed
from fencepost.base.token import FencingToken
from fencepost.outbox.resource import Attempt
from fencepost.resources.common.ledger.audit import check_ledger, read_ledger
from fencepost.resources.common.ledger.records import AcceptedOperation, ClaimRecord, Ledger, StoredFence
from fencepost.resources.common.outcomes import Known
from fencepost.resources.sqlite.adapter import SqliteResource
from fencepost.resources.sqlite.effect import SqliteEffect
from fencepost.resources.sqlite.tables import WRITE_CLAIM, WRITE_FENCE

from .adapters import make_adapter
from .subjects import CREDIT, SCHEMA, attempt, token


class WithoutFence(SqliteResource):
    """A planted fault: this resource stores the highest token, but never refuses a lower one."""

    def _pass_fence(
        self, connection: sqlite3.Connection, stored: StoredFence | None, token: FencingToken, holder: str
    ) -> None:
        if stored is None or token > stored.token:
            connection.execute(WRITE_FENCE, (self.name, self._cluster_id, *token, holder))
            connection.execute(WRITE_CLAIM, (self.name, *token, holder, self._time_ns()))


class WithoutDedupe(SqliteResource):
    """A planted fault: this resource never notices that it has already applied an operation."""

    def _known(self, connection: sqlite3.Connection, attempts: Sequence[Attempt]) -> dict[str, Known]:
        connection.execute("DROP INDEX IF EXISTS fencepost_operations_by_id")
        return {}


async def opened(kind: type[SqliteResource], path: Path) -> SqliteResource:
    resource = make_adapter(kind, "ledger", path=path, effects={"credit": SqliteEffect(CREDIT)}, schema=SCHEMA)
    await resource.open()
    return resource


@pytest.fixture
def path(tmp_path: Path) -> Path:
    return tmp_path / "ledger.db"


async def test_the_audit_passes_a_resource_without_faults(path: Path) -> None:
    resource = await opened(SqliteResource, path)
    await resource.claim(token(1), "n1")
    await resource.execute(token(1), "n1", [attempt("a", 1, lane="k"), attempt("b", 2, lane="k")])
    await resource.claim(token(2), "n2")
    await resource.execute(token(2), "n2", [attempt("b", 2, lane="k"), attempt("c", 3, lane="k")])
    await resource.close()
    ledger = read_ledger(path)
    assert check_ledger(ledger) == []
    assert [each.operation_id for each in ledger.operations] == ["a", "b", "c"]
    assert [claim.accepted_before for claim in ledger.claims] == [0, 2]


async def test_the_audit_finds_a_late_write_that_a_resource_without_a_fence_accepted(path: Path) -> None:
    resource = await opened(WithoutFence, path)
    await resource.claim(token(1), "n1")
    await resource.claim(token(2), "n2")
    await resource.execute(token(1), "n1", [attempt("late", 1)])
    await resource.close()
    (violation,) = check_ledger(read_ledger(path))
    assert "'late' was accepted under token 1.1 of n1 after token 1.2" in violation


async def test_the_audit_finds_an_old_leaders_write_after_a_newer_leaders_writes(path: Path) -> None:
    resource = await opened(WithoutFence, path)
    await resource.execute(token(2), "n2", [attempt("a", 1)])
    await resource.execute(token(1), "n1", [attempt("late", 2)])
    await resource.execute(token(2), "n2", [attempt("b", 3)])
    await resource.close()
    assert len(check_ledger(read_ledger(path))) == 1


async def test_the_audit_finds_an_effect_repeated_by_a_resource_without_deduplication(path: Path) -> None:
    resource = await opened(WithoutDedupe, path)
    await resource.execute(token(1), "n1", [attempt("a", 1)])
    await resource.execute(token(2), "n2", [attempt("a", 1)])
    await resource.close()
    (violation,) = check_ledger(read_ledger(path))
    assert "'a' was accepted twice" in violation


async def test_the_unique_index_alone_keeps_an_operation_from_being_accepted_twice(path: Path) -> None:
    """With the lookup of earlier operations disabled, the unique index on operation ids still rejects a repeat."""

    class WithoutLookUp(SqliteResource):
        def _known(self, connection: sqlite3.Connection, attempts: Sequence[Attempt]) -> dict[str, Known]:
            return {}

    resource = await opened(WithoutLookUp, path)
    await resource.execute(token(1), "n1", [attempt("a", 1)])
    with pytest.raises(Exception, match="UNIQUE"):
        await resource.execute(token(1), "n1", [attempt("b", 2), attempt("a", 1)])
    await resource.close()
    assert [each.operation_id for each in read_ledger(path).operations] == ["a"]
    with closing(sqlite3.connect(path)) as connection:
        assert connection.execute("SELECT count(*) FROM entries").fetchall() == [(1,)]


# -- rule by rule, on values ------------------------------------------------------------------------------


def claim(sequence: int, term: int, *, holder: str = "", accepted_before: int = 0) -> ClaimRecord:
    return ClaimRecord(sequence, "ledger", token(term), holder or f"n{term}", accepted_before, 0)


def operation(
    accepted: int, term: int, *, operation_id: str = "", holder: str = "", lane: str = "", index: int = 0
) -> AcceptedOperation:
    return AcceptedOperation(
        accepted, "ledger", operation_id or f"a{accepted}", "credit", lane, index or accepted, token(term),
        holder or f"n{term}", 1, b"", b"", 0,
    )  # fmt: skip


def ledger(claims: list[ClaimRecord], operations: list[AcceptedOperation]) -> Ledger:
    highest = max(claims, key=lambda each: each.token)
    return Ledger([StoredFence("ledger", "cluster", highest.token, highest.holder)], claims, operations, [])


@pytest.mark.parametrize(
    ("claims", "operations", "found"),
    [
        ([claim(1, 1)], [operation(1, 1), operation(2, 1)], None),
        ([claim(1, 1), claim(2, 2, accepted_before=1)], [operation(1, 1), operation(2, 2)], None),
        ([claim(1, 1), claim(2, 2, accepted_before=1)], [operation(1, 1), operation(2, 1)], "after token 1.2"),
        ([claim(1, 1)], [operation(1, 3)], "the fence stood at 1.1"),
        ([claim(1, 1, accepted_before=1)], [operation(1, 1)], "before any claim"),
        ([claim(1, 2), claim(2, 1)], [], "the fence went from 1.2 to 1.1"),
        ([claim(1, 1)], [operation(1, 1), operation(2, 1, holder="n9")], "was used by n1 and n9"),
        ([claim(1, 1)], [operation(1, 1), operation(2, 1, operation_id="a1")], "accepted twice"),
        ([claim(1, 1)], [operation(1, 1, lane="k", index=5), operation(2, 1, lane="k", index=4)], "took index 4"),
        ([claim(1, 1)], [operation(1, 1, lane="k", index=5), operation(2, 1, lane="j", index=4)], None),
    ],
)
def test_each_audit_rule_reports_exactly_its_own_violation(
    claims: list[ClaimRecord], operations: list[AcceptedOperation], found: str | None
) -> None:
    violations = check_ledger(ledger(claims, operations))
    if found is None:
        assert violations == []
    else:
        assert len(violations) == 1
        assert found in violations[0]


def test_the_audit_finds_a_fence_that_was_lowered_by_hand() -> None:
    lowered = ledger([claim(1, 5)], [])._replace(fences=[StoredFence("ledger", "cluster", token(3), "n3")])
    (violation,) = check_ledger(lowered)
    assert "stands at 1.3 of n3" in violation


@pytest.mark.parametrize("content", [None, b"", b"no database at all, and long enough to be looked at" * 20])
def test_the_audit_fails_a_file_without_a_ledger(path: Path, content: bytes | None) -> None:
    if content is not None:
        path.write_bytes(content)
    with pytest.raises(CheckFailed):
        read_ledger(path)
