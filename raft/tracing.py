"""The connection to OpenTelemetry (docs/metadata.md).

The library is used only if the process has imported it already, so that programs without it pay nothing.
"""

from __future__ import annotations

import sys

from .metadata import trace_context

_API = "opentelemetry.trace"


def current_trace() -> dict[str, str]:
    """The trace context of the caller's span; empty if there is none."""
    # The attribute is missing while another thread is still importing the module.
    current_span = getattr(sys.modules[_API], "get_current_span", None) if _API in sys.modules else None
    return {} if current_span is None else _context_of(current_span())


def _context_of(span: object) -> dict[str, str]:
    context = span.get_span_context()  # type: ignore[attr-defined]
    if not context.is_valid:
        return {}
    parent = f"00-{context.trace_id:032x}-{context.span_id:016x}-{context.trace_flags:02x}"
    return trace_context({"traceparent": parent, "tracestate": context.trace_state.to_header()})
