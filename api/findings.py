"""The findings in a node's status, whatever the node's version."""

from __future__ import annotations

from ..outbox.health.facts import Facts, ResourceFacts, SourceFacts
from ..outbox.health.findings import assess
from ..outbox.status import Finding, HealthState, Severity
from .status import Status


def findings_of(status: Status) -> list[Finding]:
    """A node before 0.5.0 sends no findings. Its own verdicts then stand, and the rest of its status is assessed."""
    if status.findings is not None:
        return status.findings
    readings = [("resource", name, each.health) for name, each in status.resources.items() if not each.pause]
    readings += [("source", name, each.health) for name, each in status.sources.items()]
    verdicts = [
        Finding(subject, name, Severity(health.state), "errors", health.last_error, health.remedy)
        for subject, name, health in readings
        if health and health.state is not HealthState.OK
    ]
    resources = {name: ResourceFacts(defined=False, pending=count) for name, count in status.undefined.items()}
    for name, each in status.resources.items():
        resources[name] = ResourceFacts(dead=each.dead, in_doubt=each.in_doubt, pause=each.pause)
    facts = Facts(
        cluster_id=status.cluster_id,
        resources=resources,
        sources={name: SourceFacts(refused=each.refused or 0) for name, each in status.sources.items()},
        history_conflicts=status.history.conflicts,
    )
    return verdicts + assess(facts)


def halts_of(status: Status) -> list[Finding]:
    """The findings for which the cluster has halted. Every resource and source repeats one as its error."""
    return [each for each in status.findings or () if (each.cause, each.severity) == ("disagreement", Severity.FAILING)]
