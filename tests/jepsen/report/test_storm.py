"""Failovers with many pending commands cause no retry storm, and the chart in the README shows that correctly."""

import re
from xml.etree import ElementTree

import pytest

from fencepost.jepsen.rigs.report.bars import Mark, Row, bars
from fencepost.jepsen.rigs.report.storm import (
    APART_S,
    DEAD,
    FAILING,
    FAILOVERS,
    LIVE,
    SHARES,
    SLOW,
    Storm,
    bounds,
    storm,
)
from fencepost.outbox.dispatch.choosing.breaker import Breakers
from fencepost.outbox.dispatch.ledger_check import PAGE
from fencepost.outbox.dispatch.policy import RetryPolicy
from fencepost.outbox.state.command_state import CommandState
from fencepost.outbox.state.record import CommandRecord

from ...project.tree import ROOT

PICTURE = ROOT / "jepsen" / "rigs" / "report" / "retry-storm.svg"
SMALL = 600


def of(seen: Storm, endpoint: str) -> list[CommandRecord]:
    return [operation for operation in seen.operations.values() if operation.resource == endpoint]


def too_many(seen: Storm) -> dict[str, list[int]]:
    """For each endpoint, the counts of calls per second that exceeded its bound."""
    limits = bounds(seen.pending)
    found = {name: [calls for calls in seen.calls_each_second(name) if calls > limits[name]] for name in SHARES}
    return {name: calls for name, calls in found.items() if calls}


def hurried(seen: Storm) -> list[int]:
    """The peaks at the failing endpoint after later failovers that come close to the first peak. Such a peak means that
    the new leader forgot the backoffs.
    """
    calls = seen.calls_each_second(FAILING)
    peaks = [max(calls[number * APART_S : number * APART_S + 4]) for number in range(FAILOVERS)]
    return [peak for peak in peaks[1:] if peak > peaks[0] / 8]


@pytest.fixture
def without_breakers(monkeypatch: pytest.MonkeyPatch) -> None:
    """Disable the circuit breakers, because they would hide a fault in the other limits on retries."""
    monkeypatch.setattr(Breakers, "take", lambda self, queue, limit, *_, **__: queue.take(limit))


def check(seen: Storm) -> None:
    assert len(seen.failovers) == FAILOVERS
    assert too_many(seen) == {}
    # A leader looks up the latest successes, and not all of them. An endpoint without any is asked once for each claim.
    assert sum(max(asked, 1) for asked in seen.look_ups[LIVE]) <= (FAILOVERS + 1) * 2 * PAGE
    assert len(seen.look_ups[DEAD]) <= sum(arrival.kind == "claim" for arrival in seen.arrivals[DEAD])
    # Bad endpoints do not delay the healthy one, which finishes before the second failover.
    assert {operation.state for operation in of(seen, LIVE)} == {CommandState.SUCCEEDED}
    assert max(arrival.time_ns for arrival in seen.arrivals[LIVE] if arrival.kind == "execute") < APART_S * 10**9
    # Failovers and refused connections do not count as failed attempts.
    assert {(operation.state, operation.failures) for operation in of(seen, DEAD)} == {(CommandState.COMMITTED, 0)}
    assert {operation.failures for operation in of(seen, SLOW)} == {0}
    assert sum(seen.calls_each_second(SLOW)[5:7]) == 4, "the slow endpoint runs at its concurrency limit"


@pytest.mark.scenario("S53")
@pytest.mark.requirement(83)
@pytest.mark.endure
@pytest.mark.usefixtures("without_breakers")
@pytest.mark.parametrize("max_attempts", [None, 10])
def test_failovers_cause_no_retry_storm(max_attempts: int | None) -> None:
    seen = storm(seed=2, pending=SMALL, policy=RetryPolicy(max_attempts))
    check(seen)
    ends = {(operation.state, operation.failures) for operation in of(seen, FAILING)}
    if max_attempts:
        # A failover during its last attempt leaves a command in doubt.
        assert ends - {(CommandState.IN_DOUBT, max_attempts - 1)} == {(CommandState.DEAD, max_attempts)}
    else:
        assert {state for state, _ in ends} == {CommandState.RETRY_WAIT}
    assert hurried(seen) == [], "a new leader forgot the backoffs"


@pytest.mark.scenario("S53")
@pytest.mark.endure
def test_no_retry_storm_with_ten_thousand_commands() -> None:
    check(seen := storm())
    assert all(operation.failures <= 10 for operation in of(seen, FAILING))


# -- the picture -------------------------------------------------------------------------------------


def values(text: str) -> list[int]:
    """The values of all bars in an SVG chart."""
    return [int(value) for value in re.findall(r"<rect[^>]*><title>(\d+)</title>", text)]


def test_chart_shows_values_and_labels() -> None:
    text = bars("A & B", [Row("a <row>", [0, 3, 7], 8)], [Mark(1.5, "killed")], unit="seconds")
    root = ElementTree.fromstring(text)
    assert values(text) == [3, 7]
    words = ["".join(each.itertext()) for each in root.iter("{http://www.w3.org/2000/svg}text")]
    assert {"A & B", "a <row>", "8", "seconds"} <= set(words)
    heights = [float(each.get("height", "0")) for each in root.iter("{http://www.w3.org/2000/svg}rect")][1:]
    assert heights[0] / heights[1] == pytest.approx(3 / 7, rel=0.01)


def test_committed_chart_is_within_current_bounds() -> None:
    """Regenerate the chart with `python -m fencepost.jepsen.rigs.report storm --out PICTURE`."""
    text = PICTURE.read_text(encoding="utf-8")
    limits = bounds(10_000)
    rows = [text.index(f">{name}: ") for name in SHARES]
    for name, begin, end in zip(SHARES, rows, [*rows[1:], len(text)], strict=True):
        part = text[begin:end]
        assert f">{limits[name]}</text>" in part
        assert 0 < max(values(part)) <= limits[name]
    assert len(re.findall(r"is (?:killed|frozen)</title>", text)) == FAILOVERS
