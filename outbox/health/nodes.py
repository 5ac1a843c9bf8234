"""The findings about nodes. Like the others, they come from a pure function of facts.

None of them stops work yet, so none fails the plain check. Some conditions are normal for a while, as during a rolling
release. These are notices at first, and wait for a person once they have lasted for ``stall_after``.
"""

from collections.abc import Callable, Iterator, Sequence
from functools import partial

from msgspec.structs import replace

from ...base.settings import format_duration
from ...raft.reports import Clocks
from ..status import Finding, Severity
from .facts import Facts
from .machine import AFTER_CHANGED_RESULT, after_overruled
from .node_facts import NodeFacts

LAG_ENTRIES_MAX = 10_000
RESTARTS_MAX = 2
"""One or two starts can be far apart, because the member was down in between."""

_PASSING = frozenset({"definitions", "retention", "timing", "machine-missing", "lagging", "clock-skew"})
SEEN_BY_OTHERS = frozenset({"silent", "restarting", "lagging"})
"""The causes that :func:`of_reports` does not find."""
_RELOAD = "correct that, and restart the node or, if it has a file, run:  fencepost node reload"
_HISTORY = "fencepost explain HISTORY_CONFLICT"

_SHARED: dict[str, tuple[str, str, Callable[[NodeFacts], str]]] = {
    "cluster": ("the endpoints belong to different clusters", "correct the endpoints", lambda each: each.cluster_id),
    "incarnation": (
        "the nodes are of different incarnations of the cluster, and refuse each other",
        _HISTORY,
        lambda each: each.incarnation,
    ),
    "definitions": (
        "the nodes' resource and effect definitions differ",
        "give all nodes the same definitions, and reload or restart them",
        lambda each: each.definitions,
    ),
    # Each leader applies its own retention setting, so retention would change with the leader.
    "retention": (
        "the nodes' [outbox] retention differs, and the leader's applies",
        "give all nodes the same retention, and restart them",
        lambda each: each.retention,
    ),
    "timing": (
        "the nodes' [raft] times differ, so the shortest election timeout applies to every leader",
        "give all nodes the same times, and restart them",
        lambda each: each.timing,
    ),
}
"""For each setting that all nodes should share: the cause, the message and the remedy, and how to read the setting."""


def of_nodes(facts: Facts) -> Iterator[Finding]:
    for each in (*_seen_by_others(facts), *of_reports(facts.nodes, facts.clocks)):
        has_lasted = facts.lasted_ns.get((each.name, each.cause), 0) >= facts.stall_after_ns
        yield replace(each, severity=Severity.ATTENTION) if has_lasted and each.cause in _PASSING else each


def _seen_by_others(facts: Facts) -> Iterator[Finding]:
    on_loopback = {each.node for each in facts.nodes if each.loopback}
    for node, member in facts.members.items():
        found, severity = partial(Finding, "node", node), Severity.ATTENTION if member.votes else Severity.NOTICE
        if member.silent_ns >= facts.stall_after_ns:
            message = f"{node} has not answered for over {format_duration(facts.stall_after_ns)}"
            remedy = remedy_for_silence(refused=node in facts.history_conflicts, runs=node in on_loopback)
            yield found(severity, "silent", message, remedy)
        elif member.restarts > RESTARTS_MAX and member.restarting_ns >= facts.stall_after_ns:
            message = f"{node} has been started {member.restarts:,} times in a row, and does not stay up"
            yield found(severity, "restarting", message, "read the end of its log, or why its supervisor stops it")
        elif member.behind > LAG_ENTRIES_MAX:
            message = f"{node} is {member.behind:,} entries behind"
            yield found(
                Severity.NOTICE,
                "lagging",
                message,
                "unless it is receiving a copy of the state, check its disk and its network",
            )


def remedy_for_silence(*, refused: bool, runs: bool = False) -> str:
    """A member is silent if it is down, but also if it is frozen, cut off, or ``refused`` for its history."""
    if refused:
        return f"its data was wiped or has another history, so a restart does not help; see:  {_HISTORY}"
    if runs:
        return "it runs, so check the network and the certificates between it and the other nodes"
    return (
        "start it if it is down, and otherwise look for a frozen process or a cut network; "
        "or replace it before another node fails; see:  fencepost member list"
    )


def of_reports(nodes: Sequence[NodeFacts], clocks: Clocks | None) -> Iterator[Finding]:
    """The findings that follow from what the nodes say of themselves, and from their clocks."""
    for cause, (what, remedy, read) in _SHARED.items():
        groups = _groups(nodes, read)
        if cause == "definitions" and len(groups) < 2:
            groups = _groups(nodes, lambda each: each.giving_up)
        if len(groups) > 1:
            values = "; ".join(f"{', '.join(names)} {value}" for value, names in groups.items())
            severity = Severity.NOTICE if cause in _PASSING else Severity.ATTENTION
            odd_node = min(reversed(groups.values()), key=len)[0]
            yield Finding("node", odd_node, severity, cause, f"{what}: {values}", remedy)
    yield from _of_histories(nodes)
    for node in nodes:
        yield from _of_node(node)
        if node.has_machine is False and any(each.has_machine for each in nodes):
            message = f"the application's state machine is missing on {node.node}, which its first proposal will stop"
            remedy = "run the application there, or add [log] to its file"
            yield Finding("node", node.node, Severity.NOTICE, "machine-missing", message, remedy)
    for name, skew_s in ((name, clocks.skew_s[name]) for name in clocks.skewed) if clocks else ():
        message = f"clock skew: {name} is {span_text(skew_s)} {'ahead of' if skew_s > 0 else 'behind'} the majority"
        yield Finding("node", name, Severity.NOTICE, "clock-skew", message, "check its time synchronisation")


def _groups(nodes: Sequence[NodeFacts], read: Callable[[NodeFacts], str]) -> dict[str, list[str]]:
    groups: dict[str, list[str]] = {}
    for each in sorted(nodes, key=lambda each: each.node):
        if value := read(each):
            groups.setdefault(value, []).append(each.node)
    return groups


def _of_histories(nodes: Sequence[NodeFacts]) -> Iterator[Finding]:
    excluded = {each.node: each.excluded for each in nodes if each.excluded}
    found = [(node, f"{node} is excluded: {reason}") for node, reason in excluded.items()]
    # Both nodes of a pair report their conflict.
    pairs = {
        (min(each.node, peer), max(each.node, peer)): reason
        for each in nodes
        for peer, reason in each.conflicts.items()
        if not excluded.keys() & {each.node, peer}
    }
    found += [(last, f"{first} and {last} have different histories: {why}") for (first, last), why in pairs.items()]
    origins, told = _groups(nodes, lambda each: each.origin), " ".join(message for _, message in found)
    if len(origins) > 1 and not all(origin in told for origin in origins):
        sides = "; ".join(f"{', '.join(names)} from the {origin}" for origin, names in origins.items())
        found.append((min(origins.values(), key=len)[0], f"the nodes' data has different origins: {sides}"))
    return (Finding("node", node, Severity.ATTENTION, "history", message, _HISTORY) for node, message in found)


def _of_node(node: NodeFacts) -> Iterator[Finding]:
    found, notice = (partial(Finding, "node", node.node, each) for each in (Severity.ATTENTION, Severity.NOTICE))
    if node.differs_from:
        message = f"its state differs from that of {', '.join(node.differs_from)}"
        yield found("diverged", message, "fencepost explain STATE_DIVERGED")
    if changed := node.changed_result:
        message = f"{node.node} has replayed its log with other results; first, entry {changed.entry} {changed.change}"
        yield found("replay-differs", message, AFTER_CHANGED_RESULT)
    if overruled := node.overruled:
        yield found("overruled", overruled.reason, after_overruled(overruled))
    if node.out_of_descriptors:
        cause, _, remedy = node.out_of_descriptors.partition("; ")
        yield found("descriptors", f"{node.node} cannot open files: {cause}", remedy)
    if node.low_disk:
        yield found("low-disk", f"{node.node} has {node.low_disk}", "free space outside its data directory")
    if node.snapshot_error:
        message = f"its last snapshot has failed, because {node.snapshot_error}"
        yield found("snapshot-failed", message, "fencepost explain SNAPSHOT_FAILED")
    if node.rewrite and node.rewrite.state == "failed":
        message = f"{node.node} has not shrunk its file: {node.rewrite.reason}"
        yield found("shrink-failed", message, "remove the cause, then:  fencepost machine shrink")
    if node.stuck_queries:
        message = f"queries do not end although their callers have gone: {'; '.join(node.stuck_queries)}"
        yield found("stuck-queries", message, "correct them, and restart its program")
    for problem in node.problems:
        yield found("configuration", problem, _RELOAD)
    if node.reload_error:
        message = f"its last reload was refused: {node.reload_error}"
        yield found("reload-refused", message, _RELOAD)
    if node.needs_restart:
        yield found("needs-restart", f"needs a restart to apply {', '.join(node.needs_restart)}", "restart it")
    if node.loopback:
        cause, _, remedy = node.loopback.partition("; ")
        yield found("loopback", f"{node.node} runs, but its {cause}", remedy)
    if node.slow_disk:
        yield notice("slow-disk", f"{node.node} has a slow disk: {node.slow_disk}", "give its log a disk of its own")
    for warning in node.tls_warnings:  # Each one includes its remedy.
        yield (found if node.expires_soon else notice)("tls", f"{node.node}: {warning}")


def span_text(seconds: float) -> str:
    size, unit = next((each for each in ((86_400, "days"), (3600, "h")) if abs(seconds) >= each[0]), (1, "s"))
    return f"{abs(seconds) / size:.1f} {unit}"
