"""The one function that decides health. It is pure, and everything else only displays its findings.

Health is evidence of progress: due work that has not advanced for ``stall_after`` is reported whatever its cause. The
known causes only report sooner, and say more.
"""

import shlex
from collections.abc import Iterator
from functools import partial

from msgspec.structs import replace

from ...base.redaction import code_in
from ...base.settings import format_duration
from ...base.units import SECOND
from ...base.values import suggested
from ..row_errors import WORDS_OF_UNNAMED, RowError, kind_of
from ..state.follow_ups import origin_of
from ..state.record import CommandRecord
from ..state.state import Contradiction
from ..status import WARNING_SHARE, Finding, Severity
from .facts import CallFacts, DispatchFacts, Facts, Hold, ResourceFacts, SourceFacts, Waiting
from .machine import of_machine, remedy_for_stall
from .nodes import of_nodes

DEGRADED_SHARE = 0.05
"""A resource is degraded when more than this share of attempts fail transiently. It is ok again at half this share."""
REJECTIONS_IN_A_ROW = 10
"""This many rejections in a row suggest a fault in the target or its configuration.

A single rejection, such as a declined card, is normal.
"""
BLOCKED_S = 10.0
"""A blocked effects loop stops all calls, and their timeouts too. After this time it degrades their resources."""
INACTIVE_NS = 5 * SECOND
"""An activation or a drain may keep commands waiting for this long."""
REFILL_NS = 5 * SECOND
"""A source that holds back rows for a resource with nothing to do takes some within this time."""
REFUSED_REMEDY = "in fencepost_outbox, correct each refused row and set its error to NULL, or delete it"
_REDO_REMEDY = (
    f"rows with {RowError.EFFECT_LOST} go on once their effects are redone or given up; see:  fencepost cluster losses"
)
_UNDEFINED_REMEDY = "correct the row if the name is wrong; for a new effect, define it and run:  fencepost node reload"
_UNUSABLE_REMEDY = "add what it lacks, or correct its definition and run:  fencepost node reload"


def assess(facts: Facts) -> list[Finding]:
    """All findings, the most severe first. Among equals, the one that explains most comes first."""
    return by_severity(
        [*known_causes(facts), *_stalls(facts), *_open_decisions(facts), *of_machine(facts), *of_nodes(facts)]
    )


def by_severity(findings: list[Finding]) -> list[Finding]:
    return sorted(findings, key=lambda each: list(Severity).index(each.severity))


HALTED = "the cluster has halted"


def without_echoes(findings: list[Finding]) -> list[Finding]:
    """A halt makes every resource and source unavailable. Only the disagreement itself says why, and what to do."""
    halts = {each.message for each in findings if each.cause == "disagreement" and each.severity is Severity.FAILING}
    brief = partial(replace, message=HALTED, remedy="", echo=True)
    return [brief(each) if each.cause != "disagreement" and each.message in halts else each for each in findings]


def _stalls(facts: Facts) -> Iterator[Finding]:
    """The rule of progress."""
    limit_ns, span = facts.now_ns - facts.stall_after_ns, format_duration(facts.stall_after_ns)
    is_queue_reported = False
    for name, resource in facts.resources.items():
        if wait := _stalled(resource, facts):
            is_queue_reported |= not wait.command.index
            message = f"{_named(wait.command)} has not advanced for over {span}: {resource.explanation}"
            message += f"; its last error: {code_in(wait.command.error)}" if wait.command.error else ""
            operation_id = wait.command.operation_id
            remedy = suggested("command show", operation_id, "--history")
            yield Finding("resource", name, Severity.DEGRADED, "stalled", message, remedy, operation_id)
    has_halted = any(halts for *_, halts in facts.disagreements)
    # The queue for log indexes may begin with cancellations, repeats or the commands of a paused resource.
    if facts.queued_since_ns is not None and facts.queued_since_ns <= limit_ns and not is_queue_reported:
        message = f"follow-ups, or what the state machine has enqueued, have not entered the log for over {span}"
        remedy = "" if has_halted else "fencepost cluster step-down"
        yield Finding("cluster", facts.cluster_id, Severity.DEGRADED, "stalled", message, remedy)
    for name, source in facts.sources.items():
        if source.waiting_since_ns is not None and source.waiting_since_ns <= limit_ns:
            message = f"the rows of its table have not advanced for over {span}"
            remedy = "" if has_halted else "look for a transaction that locks fencepost_outbox or its oldest row"
            yield Finding("source", name, Severity.DEGRADED, "stalled", message, remedy)


def _stalled(resource: ResourceFacts, facts: Facts) -> Waiting | None:
    wait = resource.longest_wait
    return wait if wait and wait.since_ns <= facts.now_ns - facts.stall_after_ns and not resource.pause else None


def _open_decisions(facts: Facts) -> Iterator[Finding]:
    """What waits for a person."""
    for name, cause in facts.lost_effects.items():
        yield Finding("resource", name, Severity.ATTENTION, "lost-effects", *cause)
    contradicted: dict[str, list[Contradiction]] = {}
    for each in facts.contradictions:
        contradicted.setdefault(each.resource, []).append(each)
    yield from map(_contradicted, contradicted.values())
    for name, resource in facts.resources.items():
        if pause := resource.pause:
            message = f"paused by {pause.by}: {pause.note}".removesuffix(": ")
            yield Finding("resource", name, Severity.PAUSED, "paused", message, suggested("resource resume", name))
        for state, count in (("in-doubt", resource.in_doubt), ("dead", resource.dead)):
            if count:
                message = f"{count:,} {state.replace('-', ' ')}"
                remedy = f"fencepost command list --state {state} --resource {shlex.quote(name)}"
                yield Finding("resource", name, Severity.ATTENTION, state, message, remedy)
        if resource.failed_follow_ups:
            yield _failed_follow_ups(name, resource)
        if _refuses(name, resource, facts):
            message = "its backlog has reached its limit, so new commands are refused"
            remedy = "find out why its commands wait, or raise max_pending or max_pending_size"
            yield Finding("resource", name, Severity.ATTENTION, "full", message, remedy)
        for severity, message, remedy in resource.dispatch.exposures if resource.dispatch else ():
            remedy += f"; then run:  {suggested('resource claim', name)}"
            yield Finding("resource", name, severity, "lent-rights", message, remedy)
    for name, source in facts.sources.items():
        found = partial(Finding, "source", name, Severity.ATTENTION)
        if source.uncounted and not source.failure:
            message = f"its rows cannot be counted, so refused ones would go unnoticed: {source.uncounted}"
            yield found("uncounted", message, "let the nodes open a second connection and scan fencepost_outbox")
        if count := source.refused:
            remedy = _row_remedy(source.first_refused[1] if source.first_refused else "")
            yield found("refused-rows", f"{count:,} refused row{'s' * (count > 1)}", remedy)
        # The table may be another application's, so it must not fail the plain check of this one.
        for table in source.unread_tables:
            remedy = "give the source the search_path with which the application writes, or delete those rows"
            yield found("unread-table", f"rows wait in {table}, which no node reads", remedy)
        for severity, message, remedy in source.exposures:
            yield Finding("source", name, severity, "lent-rights", message, remedy)


def _failed_follow_ups(name: str, resource: ResourceFacts) -> Finding:
    first, others = next(iter(resource.failed_follow_ups)), len(resource.failed_follow_ups) - 1
    more = f", and so {'have' if others > 1 else 'has'} {others:,} more" if others else ""
    message = f"{_named(first)} has failed{more}: {code_in(first.error)}".removesuffix(": ")
    remedy = f"to dismiss it, run:  {suggested('command discard', first.operation_id)}"
    if resource.may_redrive_first:
        remedy = f"fix the cause and run:  {suggested('command redrive', first.operation_id)}; {remedy}"
    return Finding("resource", name, Severity.ATTENTION, "failed-follow-up", message, remedy, first.operation_id)


def _contradicted(found: list[Contradiction]) -> Finding:
    operation_id, resource, ending, is_repeated = found[0]
    message = f"{operation_id!r} has taken effect, although it had ended as {ending}"
    message += ", and may do so twice, because it was sent again or replaced" if is_repeated else ""
    message += f"; {len(found) - 1:,} more such" if len(found) > 1 else ""
    show, dismiss = suggested("command show", operation_id, "--history"), suggested("command dismiss", operation_id)
    remedy = f"see:  {show}; correct what was done because of that ending, and then run:  {dismiss}"
    return Finding("resource", resource, Severity.ATTENTION, "contradicted", message, remedy, operation_id)


def _refuses(name: str, resource: ResourceFacts, facts: Facts) -> bool:
    """A source keeps a resource full while it has a backlog. That harms nobody until somebody else is refused."""
    if resource.backlog_used < (WARNING_SHARE if resource.refused_lately else 1) or name in facts.overbooked:
        return False
    return resource.refused_lately or not any(name in each.feeds for each in facts.sources.values())


def known_causes(facts: Facts) -> Iterator[Finding]:
    found = partial(Finding, "cluster", facts.cluster_id)
    for node, stall in facts.stalled_nodes.items():
        message, remedy = f"{node} is stalled: {stall.reason}", remedy_for_stall(facts)
        yield found(Severity.DEGRADED, "node-stalled", message, remedy, member=node, only_lags=stall.only_lags)
    if facts.strangers:
        message = f"it has only one member: naming {', '.join(facts.strangers)} as peers adds no members"
        yield found(Severity.NOTICE, "peers-not-members", message, "fencepost explain CLUSTER_EXISTS")
    rivals = {node: reason for each in facts.nodes for node, reason in each.rivals.items()}
    for node, reason in {**rivals, **facts.history_conflicts}.items():
        message = f"{node} has another history: {reason}"
        yield found(Severity.DEGRADED, "history-conflict", message, "fencepost explain HISTORY_CONFLICT")
    for subject, name, message, remedy, halts in facts.disagreements:
        yield Finding(subject, name, Severity.FAILING if halts else Severity.DEGRADED, "disagreement", message, remedy)
    if (error_s := round(facts.time_error_ns / SECOND)) > 0:
        message = f"cluster time is {error_s:,} s ahead of the clocks, so scheduled commands run early"
        remedy = (
            "correct the clocks; if they are right, stop all nodes for that long, or pause the resources that must not "
            "run early: cluster time never goes back, and its lead shrinks by 36 s an hour"
        )
        yield found(Severity.DEGRADED, "clock", message, remedy)
    elif error_s:
        message = f"cluster time is {-error_s:,} s behind the clock, so scheduled commands run late"
        remedy = "correct the clock; if it is right, restart the node or run:  fencepost cluster step-down"
        yield found(Severity.DEGRADED, "clock", message, remedy)
    for name in facts.overbooked:
        message = (
            "proposals are refused, because its scheduled commands, or those behind them, have reached their limit"
        )
        remedy = "raise the resource's limit, or end some of them with:  fencepost command cancel ID"
        yield Finding("resource", name, Severity.DEGRADED, "stalled", message, remedy)
    if facts.catching_up:
        yield found(Severity.NOTICE, "starting", "the new leader has not examined its commands yet")
    for name, resource in facts.resources.items():
        yield from _of_resource(name, resource)
        yield from _unused_effects(name, resource)
    for name, source in facts.sources.items():
        yield from _of_source(name, source, facts)


def _of_resource(name: str, resource: ResourceFacts) -> Iterator[Finding]:
    found = partial(Finding, "resource", name)
    if not resource.defined and resource.pending:
        remedy = "define the resource and reload, or cancel its commands"
        yield found(Severity.DEGRADED, "undefined", f"not defined, and {resource.pending} waiting", remedy)
    if resource.hung:
        yield found(Severity.FAILING, "hung", resource.hung, "restart the process")
    if resource.dispatch and not resource.pause:
        yield from _of_calls(name, resource.dispatch)
        yield from _held_by_effects(name, resource.dispatch)
        yield from _hindrances(name, resource.dispatch)


def _of_calls(name: str, seen: DispatchFacts) -> Iterator[Finding]:
    calls = seen.calls
    found = partial(Finding, "resource", name, message=calls.last_error.message, remedy=calls.last_error.remedy)
    if seen.unreachable:
        yield found(Severity.FAILING, "unavailable")
    elif seen.held:  # Its last calls were made before, on another server.
        if seen.held_ns > INACTIVE_NS:
            yield Finding("resource", name, Severity.DEGRADED, "held", *seen.held)
    elif (seen.due and seen.target_down) or calls.rejections_in_a_row >= REJECTIONS_IN_A_ROW:
        yield found(Severity.FAILING, "errors")
    elif seen.breaker_holds or _fail_too_often(calls) or (seen.due and calls.last_call_failed):
        yield found(Severity.DEGRADED, "errors")


def _fail_too_often(calls: CallFacts) -> bool:
    """Whether so many attempts fail that the resource is degraded.

    A healthy resource becomes degraded only after a new failure, because the share of failures also rises when old
    successes leave the window.
    """
    if calls.was_ok:
        return calls.has_new_failure and calls.transient_failures > calls.attempts * DEGRADED_SHARE
    return calls.transient_failures > calls.attempts * DEGRADED_SHARE / 2


def _held_by_effects(name: str, seen: DispatchFacts) -> Iterator[Finding]:
    for effect, reason, waiting in seen.unusable_effects:
        if waiting:
            message = f"commands wait for the effect {effect!r}, which is unusable: {reason}"
            command = waiting.operation_id
            yield Finding("resource", name, Severity.DEGRADED, "unusable-effect", message, _UNUSABLE_REMEDY, command)
    for first, error, count in seen.unknown_fields:
        message = f"{count:,} command{'s' * (count > 1)} of the effect {first.effect!r} must wait, because {error}"
        remedy = "deploy a handler whose type has the field, or give the effect ignore_extra_fields=True"
        yield Finding("resource", name, Severity.DEGRADED, "unknown-field", message, remedy, first.operation_id)


def _unused_effects(name: str, resource: ResourceFacts) -> Iterator[Finding]:
    """Notices for the unusable effects that delay no command. A notice does not fail the health check."""
    for effect, reason, waiting in resource.dispatch.unusable_effects if resource.dispatch else ():
        if resource.pause or not waiting:
            message = f"the effect {effect!r} is unusable: {reason}"
            yield Finding("resource", name, Severity.NOTICE, "unusable-effect", message, _UNUSABLE_REMEDY)


def _hindrances(name: str, seen: DispatchFacts) -> Iterator[Finding]:
    """What holds back due commands although calls may be succeeding."""
    found = partial(Finding, "resource", name, Severity.DEGRADED)
    if seen.loop_blocked_s > BLOCKED_S:
        remedy = "find the async function that blocks, and make it a plain one"
        yield found("blocked-loop", "the handlers' event loop is blocked", remedy)
    if seen.inactive_ns > INACTIVE_NS and seen.due > seen.in_flight and not seen.unreachable:
        remedy = "it waits for a running call, a hook or a claim; see:  fencepost command list --state dispatched"
        yield found("inactive", f"commands wait while the resource is {seen.activation}", remedy)
    if overdue := seen.overdue_call:
        message = f"{overdue!r} still runs after its timeout: a handler blocks its loop, or ignores cancellation"
        remedy = "make blocking handlers plain functions, let CancelledError pass, and restart the process"
        yield found("hung", message, remedy, overdue)
    if seen.due and seen.unread_source:
        message = f"scheduled commands wait until source {seen.unread_source!r} is read for cancellations"
        yield found("unread-source", message, "find out why:  fencepost status")
    if effect := seen.undefined_effect:
        message = f"commands wait for the effect {effect!r}, which the leader does not define"
        yield found("undefined", message, "define the effect and reload, or cancel the commands")
    if lane := seen.restored_lane:
        message = f"lane {lane!r} waits until queries have shown how far it had got before the restore"
        yield found("blocked-lane", message, "wait; if the leader logs query_failed, repair the query")
    if command := seen.withheld:
        cause, message = "held", f"{_named(command)} is held, because a database or the log has gone back in time"
    elif command := seen.obstacle:
        cause, message = "blocked-lane", f"lane {command.lane!r} waits for {_named(command)} ({command.state})"
    elif command := seen.calls.turned_away:
        cause, message = "turned-away", f"{_named(command)} waits"
    else:
        return
    message = f"{message}: {code_in(command.error)}".removesuffix(": ")
    yield found(cause, message, suggested("command show", command.operation_id), command.operation_id)


def _of_source(name: str, source: SourceFacts, facts: Facts) -> Iterator[Finding]:
    found = partial(Finding, "source", name)
    if not source.defined:
        remedy = f"define it again and reload; if it is gone for good, run:  {suggested('cluster accept', name)}"
        yield found(Severity.DEGRADED, "undefined", "it is no longer defined, so no node reads its rows", remedy)
    if cause := source.failure:
        yield found(Severity.FAILING, "unavailable", cause.message, cause.remedy)
    elif not (source.counted or source.uncounted):
        yield found(Severity.NOTICE, "starting", "its rows have not been counted yet")
    if source.holding:
        stuck = next((each for each in source.holding if not _makes_room(each, facts)), None)
        message = f"due rows wait in the table, because {(stuck or source.holding[0]).reason}"
        remedy = "find out why they do not finish:  fencepost command list --state committed" if stuck else ""
        yield found(Severity.DEGRADED if stuck else Severity.NOTICE, "held-rows", message, remedy)
    if source.first_refused:
        row_id, error = source.first_refused
        remedy = _UNDEFINED_REMEDY if kind_of(error) is RowError.UNDEFINED else _row_remedy(error)
        yield found(Severity.DEGRADED, "errors", f"row {row_id} was refused: {code_in(error)}", remedy)
    if cause := source.shortfall:
        yield found(Severity.DEGRADED, "missing-migration", cause.message, cause.remedy)


def _row_remedy(error: str) -> str:
    """Some rows' errors end in a remedy of their own."""
    if (kind := kind_of(error)) in WORDS_OF_UNNAMED:
        return error.rpartition(f"{WORDS_OF_UNNAMED[kind]}; ")[2]
    return _REDO_REMEDY if kind is RowError.EFFECT_LOST else REFUSED_REMEDY


def _makes_room(hold: Hold, facts: Facts) -> bool:
    """Rows that wait for a resource are the end of its backlog. They may wait while it is healthy and ends commands."""
    name, resource = hold.full, facts.resources.get(hold.full)
    if resource is None or resource.dispatch is None or _stalled(resource, facts) or any(_of_resource(name, resource)):
        return False
    moved_ns = max(resource.moved_ns, hold.since_ns) + resource.dispatch.interval_ns
    if moved_ns <= facts.now_ns - facts.stall_after_ns and not resource.pause:
        return False
    # A fast resource runs out of commands between two reads of the table.
    return resource.dispatch.due > resource.in_doubt or facts.now_ns < hold.relayed_ns + REFILL_NS


def _named(command: CommandRecord) -> str:
    """A follow-up's own id is a hash, which tells nobody whose work it is."""
    origin = origin_of(command)
    return repr(command.operation_id) if origin is None else f"the follow-up of {origin!r}"
