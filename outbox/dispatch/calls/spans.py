"""One OpenTelemetry span for each attempt of a command that has a trace context (docs/metadata.md)."""

from collections.abc import Sequence

lazy from opentelemetry.trace import Span, SpanKind, StatusCode, get_tracer

from ....base.metadata import trace_context, without_trace
from ....base.redaction import code_in, redacted
from ....base.token import FencingToken
from ....base.tracing import parent_of, trace_of
from ...resource import Attempt, AttemptOutcome, AttemptStatus, AttemptWithMetadata, Resource
from .batch import checked


async def execute_with_spans(
    resource: Resource, token: FencingToken, holder: str, attempts: Sequence[Attempt]
) -> list[AttemptOutcome]:
    """Execute a batch with one span per attempt. Each attempt carries its span to the resource as ``traceparent``."""
    sent, spans = list(attempts), {}
    for position, attempt in enumerate(attempts):
        if attempt.metadata and (trace := trace_context(attempt.metadata)):
            span = spans[position] = _start(resource.name, token, attempt, trace)
            metadata = without_trace(attempt.metadata) | (trace_of(span) or trace)
            sent[position] = AttemptWithMetadata.of(
                attempt, metadata, attempt._start_by, attempt._server, attempt._redoes, attempt._reuse
            )
    try:
        outcomes = checked(resource.name, await resource.execute(token, holder, sent), len(sent))
    except BaseException as error:
        for span in spans.values():
            _end(span, "error", redacted(error))
        raise
    for position, span in spans.items():
        outcome = outcomes[position]
        failed = outcome.status not in (AttemptStatus.SUCCEEDED, AttemptStatus.NOT_ATTEMPTED)
        _end(span, AttemptStatus(outcome.status).name.lower(), code_in(outcome.error) if failed else None)
    return outcomes


def _start(resource: str, token: FencingToken, attempt: Attempt, trace: dict[str, str]) -> Span:
    attributes: dict[str, str | int] = {
        "fencepost.command.id": attempt.operation_id,
        "fencepost.resource": resource,
        "fencepost.effect": attempt.effect,
        "fencepost.lane": attempt.lane,
        "fencepost.attempt": attempt.number,
        "fencepost.token": str(token),
    }
    name = f"{resource} {attempt.effect}"
    return get_tracer("fencepost").start_span(name, parent_of(trace), SpanKind.CONSUMER, attributes)


def _end(span: Span, outcome: str, error: str | None) -> None:
    span.set_attribute("fencepost.outcome", outcome)
    if error is not None:
        span.set_status(StatusCode.ERROR, error)
    span.end()
