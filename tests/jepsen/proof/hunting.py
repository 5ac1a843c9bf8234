"""Runs the tests that a group of mutants names: ``python -m tests.jepsen.proof.hunting GROUP [PART OF A NAME]``.

A mutant is caught if one case of its tests fails with the fault and passes without it. pytest runs the cases, so they
get their usual parameters and fixtures. The fault is planted before the fixtures are set up.
"""

from __future__ import annotations

import re
import sys
from collections.abc import Sequence

import pytest
from _pytest.runner import runtestprotocol

from fencepost.jepsen.invariants import PropertyViolated
from fencepost.jepsen.proof.mutants import Mutant
from fencepost.jepsen.proof.mutants.by_tests import GROUPS

SKIPPED = 77
"""The exit code if a test was skipped, for example because a server is not installed."""


class Hunter:
    """A pytest plugin that replaces the loop over the collected tests."""

    def __init__(self, mutants: Sequence[Mutant]) -> None:
        self._mutants = mutants
        self._error: BaseException | None = None
        self._passing: set[str] = set()

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtestloop(self, session: pytest.Session) -> bool:
        if session.testsfailed:
            raise session.Interrupted("the named tests could not be collected")
        for mutant in self._mutants:
            cases = [item for test in mutant.tests for item in session.items if test in names_of(item)]
            catcher = next((item for item in cases if self._catches(item, mutant)), None)
            print(f"{mutant.name}: caught by {catcher.nodeid}" if catcher else f"{mutant.name}: NOT CAUGHT", flush=True)
            session.testsfailed += catcher is None
        return True

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtest_makereport(self, call: pytest.CallInfo[None]) -> None:
        if call.when == "call" and call.excinfo is not None:
            self._error = call.excinfo.value

    def _catches(self, item: pytest.Item, mutant: Mutant) -> bool:
        with mutant.plant():
            self._run(item)
        # A NameError means that the fault itself no longer fits the code around it.
        if self._error is None or isinstance(self._error, NameError):
            return False
        if mutant.violates and mutant.violates not in violated_properties(self._error):
            return False
        if not re.search(mutant.says, str(self._error)):
            return False
        if item.nodeid not in self._passing:
            if failures := [report.longreprtext for report in self._run(item) if report.failed]:
                print(f"{item.nodeid} fails without a fault:", *failures, sep="\n")
                return False
            self._passing.add(item.nodeid)
        return True

    def _run(self, item: pytest.Item) -> list[pytest.TestReport]:
        self._error = None
        # With the session as the next item, all fixtures are torn down except the session's, such as servers.
        reports = runtestprotocol(item, log=False, nextitem=item.session)
        for report in reports:
            if report.skipped:
                pytest.exit(report.longrepr[2], SKIPPED)
        return reports


def names_of(item: pytest.Item) -> tuple[str, str]:
    """The node id of a case, with and without its parameters."""
    return item.nodeid, item.nodeid.partition("[")[0]


def violated_properties(error: BaseException | None) -> list[str]:
    """The properties that ``error`` and its causes report."""
    if error is None:
        return []
    own = [error.property_name] if isinstance(error, PropertyViolated) else []
    return own + violated_properties(error.__cause__)


def main(group: str, part: str = "") -> int:
    mutants = [mutant for mutant in GROUPS[group] if part in mutant.name]
    files = sorted({test.partition("::")[0] for mutant in mutants for test in mutant.tests})
    # The warning says that fencepost, which is a pytest plugin too, was imported before pytest started.
    options = ["-q", "-m", "", "--tb=line", "-W", "ignore::pytest.PytestAssertRewriteWarning"]
    return pytest.main([*options, *files], plugins=[Hunter(mutants)])


if __name__ == "__main__":
    # Make multiprocessing find this module by its path, because conftest.py removes the root from sys.path.
    __spec__ = None
    sys.exit(main(*sys.argv[1:]))
