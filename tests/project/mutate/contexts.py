"""A pytest plugin that makes coverage record which test runs each line."""

import coverage


def pytest_runtest_logstart(nodeid: str) -> None:
    coverage.Coverage.current().switch_context(nodeid)
