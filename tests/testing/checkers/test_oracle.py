"""Compares the checker with a brute-force oracle on thousands of small histories."""

import pytest

from .objects import KINDS
from .small_histories import Make, compare, near, small

pytestmark = pytest.mark.slow

HISTORIES = 500
PROVE_HISTORIES = 8_000


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("source", [small, near])
def test_checker_agrees_with_brute_force_on_small_histories(source: Make, kind: str) -> None:
    seen = compare(0, HISTORIES, kind, source)
    # The comparison is meaningful only if both verdicts are common.
    assert min(seen[True], seen[False]) > HISTORIES / 10, seen


@pytest.mark.endure
@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("source", [small, near])
def test_checker_agrees_with_brute_force_on_many_small_histories(source: Make, kind: str) -> None:
    compare(HISTORIES, PROVE_HISTORIES, kind, source)
