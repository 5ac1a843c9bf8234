"""Exports spans from fencepost's own processes. A program that embeds a node sets up OpenTelemetry itself."""

import os
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager

from ...base.logs import get_logger

_LOG = get_logger("fencepost.node")
FLUSH_S = 2.0
"""How long an unreachable collector may delay the end of the process."""
_ENDPOINTS = ("OTEL_EXPORTER_OTLP_ENDPOINT", "OTEL_EXPORTER_OTLP_TRACES_ENDPOINT")


@contextmanager
def exporting_spans() -> Iterator[None]:
    """Run an OTLP exporter if the environment names an endpoint. A failure to set it up causes only a warning."""
    shutdown = None
    try:
        if any(map(os.environ.get, _ENDPOINTS)) and os.environ.get("OTEL_TRACES_EXPORTER") != "none":
            shutdown = _install()
    except ImportError as error:
        _LOG.warning("spans_not_exported", reason=str(error), next_step="pip install '/path/to/fencepost[otel]'")
    except ValueError as error:
        _LOG.warning("spans_not_exported", reason=str(error), next_step="correct the OTEL_ variables")
    try:
        yield
    finally:
        if shutdown is not None:
            flushing = threading.Thread(target=shutdown, name="fencepost-spans", daemon=True)
            flushing.start()
            flushing.join(FLUSH_S)


def _install() -> Callable[[], None] | None:
    from opentelemetry import trace
    from opentelemetry.exporter.otlp.proto.http.trace_exporter import OTLPSpanExporter
    from opentelemetry.sdk.resources import OTELResourceDetector, Resource
    from opentelemetry.sdk.trace import TracerProvider
    from opentelemetry.sdk.trace.export import BatchSpanProcessor

    if not isinstance(trace.get_tracer_provider(), trace.ProxyTracerProvider):
        return None  # The application or opentelemetry-instrument has already set up tracing.
    protocol = os.environ.get("OTEL_EXPORTER_OTLP_TRACES_PROTOCOL") or os.environ.get("OTEL_EXPORTER_OTLP_PROTOCOL")
    if protocol and protocol != "http/protobuf":
        raise ValueError(f"the protocol is {protocol}, and only http/protobuf is built in")
    resource = Resource.create({"service.name": "fencepost"}).merge(OTELResourceDetector().detect())
    provider = TracerProvider(resource=resource, shutdown_on_exit=False)
    provider.add_span_processor(BatchSpanProcessor(OTLPSpanExporter()))
    trace.set_tracer_provider(provider)
    return provider.shutdown
