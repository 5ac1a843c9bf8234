"""The contract tests on the in-memory resource and on SQLite."""

from pathlib import Path

import pytest

from fencepost.outbox.resource import FenceMode

from ..servers.program import memory_path
from .contract import FencedContract
from .subjects import MemorySubject, SqliteSubject

pytestmark = [pytest.mark.slow, pytest.mark.requirement(124)]

__all__ = ["memory_path"]


class TestMemory(FencedContract):
    @pytest.fixture
    def subject(self) -> MemorySubject:
        return MemorySubject()


class TestSqlite(FencedContract):
    @pytest.fixture
    def subject(self, memory_path: Path) -> SqliteSubject:
        return SqliteSubject(memory_path)


class TestSqliteObserving(FencedContract):
    @pytest.fixture
    def subject(self, memory_path: Path) -> SqliteSubject:
        return SqliteSubject(memory_path).guarded(FenceMode.OBSERVE)


class TestSqliteEnforcing(FencedContract):
    """Runs the contract in the fence mode ``enforce``, which must refuse no write that has a valid token."""

    @pytest.fixture
    def subject(self, memory_path: Path) -> SqliteSubject:
        return SqliteSubject(memory_path).guarded(FenceMode.ENFORCE)
