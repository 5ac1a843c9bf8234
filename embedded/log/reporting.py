"""The status and the findings of a ``Log``."""

from collections.abc import Iterator
from functools import partial
from heapq import nlargest

from ...api.status import CursorStatus, DeliveryStatus, LogStatus
from ...base.settings import format_duration
from ...base.values import suggested
from ...outbox.status import Finding, Severity
from .deliveries import Deliveries
from .open_commands import open_commands
from .positions import Cursor, Positions

CURSORS_SHOWN, CURSORS_REPORTED = 1000, 20
"""A status has at most so many cursors, and findings about so many."""


def status_of(site: Deliveries, named: set[str]) -> LogStatus | None:
    if (positions := site.machine.positions) is None:
        return None
    cursors = [(name, _cursor(site, positions, each)) for name, each in positions.cursors.copy().items()]
    shown = nlargest(CURSORS_SHOWN, cursors, key=lambda each: (each[0] in named, each[1].lost, each[1].lag))
    deliveries = {name: _delivery(site, name) for name in sorted(site.rows)}
    return LogStatus(*positions.head[:3], dict(sorted(shown)), len(cursors), deliveries, bool(_full_nodes(site)))


def _cursor(site: Deliveries, positions: Positions, cursor: Cursor) -> CursorStatus:
    head, is_restored = positions.head, 0 < cursor.incarnation < site.incarnation
    if cursor.stream:
        lag, lost = positions.versions.get(cursor.stream, 0) - cursor.version, cursor.lost
    else:
        lag, lost = head.last - cursor.offset, head.first - 1 - cursor.offset
    return CursorStatus(cursor.offset, max(lag, lost, 0), max(lost, 0), is_restored, cursor.stream)


def _delivery(site: Deliveries, name: str) -> DeliveryStatus:
    offset, outbox, settings = _offset_of(site, name), site.server.machine, site.declared.get(name)
    resources = [settings.resource] if settings else outbox.pending
    unfinished = sum(1 for resource in resources for _ in open_commands(outbox, resource, name))
    target = (settings.resource, settings.effect) if settings else ("", "")
    is_restored = (row := site.rows.get(name)) is not None and row.incarnation < site.incarnation
    return DeliveryStatus(offset, max(site.last - offset, 0) + unfinished, unfinished, *target, is_restored)


def _offset_of(site: Deliveries, name: str) -> int:
    """The leader knows of more than it has saved."""
    if (row := site.rows.get(name)) is None:
        return site.last
    running = site.running.get(name)
    return max(row.offset, running.offset if running and running.round == row.round else 0)


def _full_nodes(site: Deliveries) -> list[str]:
    verdicts = site.server.verdicts
    return verdicts.rations.full_nodes() if verdicts and verdicts.rations else []


def findings_of(site: Deliveries) -> Iterator[Finding]:
    """Only a leader that has caught up has any, because another node's positions may be old."""
    if (positions := site.machine.positions) is None or site.server.effects.acting is None:
        return
    if nodes := _full_nodes(site):
        yield _full(site, positions, nodes)
    for name in sorted({*site.rows, *site.declared}):
        if (cause := _of_delivery(site, name)) is not None:
            yield Finding("delivery", name, *cause)
    first, incarnation = positions.head.first, site.incarnation
    suspects = [
        (name, _cursor(site, positions, each))
        for name, each in positions.cursors.copy().items()
        if each.lost or (each.offset < first - 1 and not each.stream) or 0 < each.incarnation < incarnation
    ]
    for number, (name, cursor) in enumerate(sorted(suspects)[:CURSORS_REPORTED], 1):
        others = len(suspects) - number if number == CURSORS_REPORTED else 0
        more = f"; {others:,} more such" if others else ""
        found, delete = partial(Finding, "cursor", name, Severity.ATTENTION), suggested("cursor delete", name)
        if cursor.restored:
            message = "its consumer waits, because it may have handled records that a restore has lost"
            remedy = f"undo their effects, and run:  {suggested('cursor confirm', name)}"
            yield found("restored", message + more, remedy)
        else:
            message = f"{cursor.lost:,} unread record{'s were' if cursor.lost > 1 else ' was'} truncated"
            remedy = f"to go on without them:  {suggested('cursor set', name)} {first - 1}; if it is unused:  {delete}"
            yield found("lost-records", message + more, remedy)


def _full(site: Deliveries, positions: Positions, nodes: list[str]) -> Finding:
    message = f"appends are refused, because the disk is nearly full on {', '.join(nodes)}"
    remedy = "free space, or run:  fencepost record truncate --before OFFSET"
    offset, name = min(((each.offset, name) for name, each in site.rows.items()), default=(positions.head.last, ""))
    if offset < positions.head.last:
        message += f"; no record after offset {offset:,} can be truncated until delivery {name!r} has passed it"
        remedy = f"free space, or get it going; if you remove it instead:  {suggested('delivery delete', name)}"
    return Finding("log", site.server.directory.cluster_id, Severity.DEGRADED, "full", message, remedy)


def _of_delivery(site: Deliveries, name: str) -> tuple[Severity, str, str, str] | None:
    server, row, running = site.server, site.rows.get(name), site.running.get(name)
    if row is not None and name not in site.declared:
        message = "the leader does not declare it, so nothing is delivered, and its records are not truncated"
        remedy = f"declare it on every node; if it is gone for good:  {suggested('delivery delete', name)}"
        return Severity.DEGRADED if row.offset < site.last else Severity.ATTENTION, "undefined", message, remedy
    if row is not None and row.incarnation < site.incarnation:
        why, remedy = "its resource may have had records that a restore has lost", ""
        if not row.incarnation:
            why = "it was once deleted, or has replaced another delivery, so its resource may have had its records"
            remedy = "if it is only renamed, give it its earlier name again; "
        pause = suggested("resource pause", site.declared[name].resource)
        remedy += f"to go on after offset {row.offset}:  {suggested('delivery confirm', name)}; "
        remedy += f"to make a projection anew:  {pause}, and then:  {suggested('delivery rebuild', name)}"
        return Severity.DEGRADED, "restored", f"it waits, because {why}", remedy
    if running is None or (row is not None and _offset_of(site, name) >= site.last):
        return None
    commands = f"fencepost command list --resource {running.settings.resource}"
    if running.obstacle:
        offset, why = running.obstacle
        remedy = f"to go on without it:  {suggested('delivery skip', name)} {offset}"
        return Severity.DEGRADED, "undeliverable", f"record {offset} cannot become a command: {why}", remedy
    if running.waits_for_operator:
        message = "it reads no further, because too many of its commands are dead letters"
        return Severity.DEGRADED, "stalled", message, f"redrive or discard them; see:  {commands} --state dead"
    limit_ns = server.settings.stall_after_ns
    if running.moved_ns is not None and server.loop.now() - running.moved_ns > limit_ns:
        why = running.trouble or ("its resource has no room" if row else "the log does not have version 2")
        message = f"it has not advanced for over {format_duration(limit_ns)}: {why}"
        return Severity.DEGRADED, "stalled", message, commands if row else "fencepost machine status"
    return None
