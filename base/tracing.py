"""Carries a trace from a submitter to a handler, and connects it to OpenTelemetry (docs/metadata.md).

The library is used only if the process has imported it already, so that programs without it pay nothing.
"""

import sys
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, contextmanager
from contextvars import ContextVar

lazy from opentelemetry.context import Context
lazy from opentelemetry.trace import Span, get_current_span
lazy from opentelemetry.trace.propagation.tracecontext import TraceContextTextMapPropagator

from .metadata import NO_METADATA, trace_context

_HANDLED: ContextVar[Mapping[str, str]] = ContextVar("fencepost_trace", default=NO_METADATA)
"""The trace context of the command whose handler is running."""


def has_opentelemetry() -> bool:
    return "opentelemetry.trace" in sys.modules


def current_trace() -> Mapping[str, str]:
    """The trace context of the caller's span, or else of the command that it handles. Empty if there is none."""
    if "opentelemetry.trace" in sys.modules:
        return trace_of(get_current_span()) or _HANDLED.get()
    return _HANDLED.get()


def trace_of(span: Span) -> dict[str, str]:
    context = span.get_span_context()
    if not context.is_valid:
        return {}
    parent = f"00-{context.trace_id:032x}-{context.span_id:016x}-{context.trace_flags:02x}"
    return trace_context({"traceparent": parent, "tracestate": context.trace_state.to_header()})


def parent_of(trace: Mapping[str, str]) -> Context:
    """The OpenTelemetry context for a trace context. It does not depend on the application's choice of propagators."""
    return TraceContextTextMapPropagator().extract(trace)


@contextmanager
def continuing(metadata: Mapping[str, str]) -> Iterator[None]:
    """Make the spans started and the commands submitted inside the ``with`` block part of this command's trace."""
    trace = trace_context(metadata)
    with ExitStack() as stack:
        stack.callback(_HANDLED.set, _HANDLED.get())
        _HANDLED.set(trace)
        if trace and has_opentelemetry():
            from opentelemetry.context import attach, detach

            stack.callback(detach, attach(parent_of(trace)))
        try:
            yield
        except GeneratorExit:
            # Skip the cleanup. The task was abandoned and is being garbage-collected, so the current context belongs to
            # other code and must not be reset.
            stack.pop_all()
            raise
