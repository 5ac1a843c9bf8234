"""The contract tests on a file resource."""

from pathlib import Path

import pytest

from ...servers.program import memory_path
from ..contract import FencedContract
from ..file_subjects import FileSubject

__all__ = ["memory_path"]


@pytest.mark.slow
class TestFile(FencedContract):
    @pytest.fixture
    def subject(self, memory_path: Path) -> FileSubject:
        return FileSubject(memory_path)
