"""The remedies in a status, for a reader who is already looking at that status.

In a log line or an error, ``fencepost status`` is good advice, and any error's next step can become a remedy. In
``status``, ``check health`` and the status page, which show the same findings, that advice would lead in a circle.
"""

import re

from msgspec.structs import replace

from ..outbox.status import Finding, Health
from .status import Status

_POINTS_BACK = re.compile(r"(^|[;,] )[^;,]*fencepost (status|check health)(, or [^;]*)?(?=;|$)")
"""A clause that ends in one of these commands. With options, a command would show something else."""
_INSTEAD = {
    "node-stalled": "if it is catching up, wait; otherwise read its log, and upgrade or correct its application",
    "unread-source": "make that source available, or turn off its wait_for_cancellations",
}
"""By cause, for the findings whose whole remedy points back."""


def with_direct_remedies(status: Status) -> Status:
    findings = status.findings and [replace(each, remedy=_of_finding(each)) for each in status.findings]
    # A health reading repeats the message and the remedy of the finding that decides it.
    by_message = {each.message: each.remedy for each in findings or ()}

    def direct(health: Health | None) -> Health | None:
        if health is None or not _POINTS_BACK.search(health.remedy):
            return health
        return replace(health, remedy=by_message.get(health.last_error, _rest(health.remedy)))

    return replace(
        status,
        findings=findings,
        resources={name: replace(each, health=direct(each.health)) for name, each in status.resources.items()},
        sources={name: replace(each, health=direct(each.health)) for name, each in status.sources.items()},
    )


def _of_finding(finding: Finding) -> str:
    return _rest(finding.remedy) or _INSTEAD.get(finding.cause, "")


def _rest(remedy: str) -> str:
    return _POINTS_BACK.sub("", remedy).removeprefix("; ")
