"""Tests which error is shown in a resource's health report."""

from fencepost.outbox.dispatch.health import RECENT_S, REJECTIONS_IN_A_ROW, HealthTracker
from fencepost.outbox.state.codec import Command
from fencepost.resources.common.outcomes import again, failed

S = 1_000_000_000
ORDER = Command("order-1", "payments", "charge", "", b"{}")


def last_error_after(*outcomes, gap_s=0):
    tracker = HealthTracker("payments", 0)
    for number, outcome in enumerate(outcomes):
        tracker.record([ORDER], [outcome], number * gap_s * S)
    return tracker.last_error


def test_health_report_still_shows_a_recent_transient_failure_after_a_command_is_rejected():
    outage, declined = again("HTTP 503"), failed("HTTP 402")
    assert last_error_after(outage, declined) == "HTTP 503"
    assert last_error_after(outage, declined, gap_s=RECENT_S) == "HTTP 402"
    assert last_error_after(outage, *[declined] * REJECTIONS_IN_A_ROW) == "HTTP 402"
