"""The pytest plugin: the ``outbox_runner`` fixture, and the ``effect_contract`` fixture and marker.

pytest loads it in every run, so the rest of fencepost is imported lazily.
"""

from collections.abc import Callable, Iterator
from contextlib import ExitStack
from typing import Any

import pytest

lazy from ..embedded.outbox_runner import OutboxRunner
lazy from .cells import CELLS
lazy from .report import CellReport, Report, Verdict
lazy from .run import effect_contract as run

_NAME = "effect_contract"


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line(
        "markers",
        f"{_NAME}(make, guarantee, **options): a test that takes contract_cell runs once for each cell of the matrix",
    )


@pytest.fixture
def effect_contract(request: pytest.FixtureRequest) -> Callable[..., Report]:
    """Run ``fencepost.testing.effect_contract`` and fail the test on a violation. With ``complete=True``, also fail if
    a fault scenario could not be tested. Each report adds a line to the terminal summary.
    """

    def run_and_check(make: Any, guarantee: Any, *, complete: bool = False, **options: Any) -> Report:
        report = run(make, guarantee, **options)
        request.node.user_properties.append((_NAME, report.summary()))
        try:
            report.check(complete=complete)
        except AssertionError as error:
            pytest.fail(str(error), pytrace=False)
        return report

    return run_and_check


@pytest.fixture
def outbox_runner() -> Iterator[Callable[..., OutboxRunner]]:
    """Make a ``fencepost.testing.OutboxRunner``, which is closed after the test."""
    with ExitStack() as runners:
        yield lambda outbox, **options: runners.enter_context(OutboxRunner(outbox, **options))


def pytest_generate_tests(metafunc: pytest.Metafunc) -> None:
    if "contract_cell" not in metafunc.fixturenames:
        return
    if metafunc.definition.get_closest_marker(_NAME) is None:
        raise pytest.UsageError(
            f"{metafunc.definition.nodeid} takes contract_cell and has no @pytest.mark.{_NAME}(make, guarantee)"
        )
    metafunc.parametrize("contract_cell", [cell.name for cell in CELLS], indirect=True)


@pytest.fixture
def contract_cell(request: pytest.FixtureRequest) -> CellReport:
    """Run one fault scenario for a test with the ``effect_contract`` marker. The test fails on a violation. It is
    skipped if the scenario cannot be tested or the guarantee does not cover it.
    """
    marker = request.node.get_closest_marker(_NAME)
    report = run(*marker.args, **marker.kwargs, only=[request.param])
    (cell,) = report.cells
    if cell.verdict is Verdict.VIOLATED:
        pytest.fail("\n".join([f"{report.subject}: {report.declared} was declared", *cell.lines()]), pytrace=False)
    if cell.verdict is not Verdict.HELD:
        pytest.skip(f"{cell.verdict}: {cell.note}")
    return cell


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter) -> None:
    lines = list(_summaries(terminalreporter.stats))
    if lines:
        terminalreporter.section("effect contracts")
        for line in lines:
            terminalreporter.write_line(line)


def _summaries(stats: dict[str, list[Any]]) -> Iterator[str]:
    # Read the summaries from pytest's test reports, so that they are also collected under pytest-xdist.
    for report in (each for kind in ("passed", "failed") for each in stats.get(kind, [])):
        if getattr(report, "when", "") == "call":
            yield from (f"{text}" for name, text in report.user_properties if name == _NAME)
