"""Metadata and traces on their way from a submitter to a handler."""

import asyncio

import pytest
from opentelemetry import trace
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter

from fencepost import Command, Outbox, Retry, Retryable, SyncClient
from fencepost.base import tracing
from fencepost.testing import Cluster, effect_context, simulate

pytestmark = pytest.mark.slow

PARENT = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01"


@pytest.fixture
def spans(monkeypatch):
    """Record spans by replacing the function that returns tracers. OpenTelemetry's provider can be set only once."""
    exporter, provider = InMemorySpanExporter(), TracerProvider(shutdown_on_exit=False)
    provider.add_span_processor(SimpleSpanProcessor(exporter))
    monkeypatch.setattr("fencepost.outbox.dispatch.calls.spans.get_tracer", provider.get_tracer)
    monkeypatch.setattr(trace, "get_tracer", provider.get_tracer)
    return exporter.get_finished_spans


def span(name):
    return trace.get_tracer("shop").start_as_current_span(name)


def echoing():
    outbox = Outbox()
    outbox.handlers("shop", guarantee="keyed", retry=Retry(backoff_s=0.001))

    @outbox.effect("echo", resource="shop", payload=dict)
    async def echo(context, payload) -> dict:
        return context.metadata

    return outbox, echo


def test_a_handler_gets_the_metadata_of_the_first_submission():
    outbox, echo = echoing()

    async def main():
        async with Cluster(1, outbox=lambda: outbox):
            handles = [await outbox.submit(echo, {}, id="a", metadata={"user": user}) for user in "78"]
            return [await each.result() for each in (*handles, await outbox.submit(echo, {}))]

    assert simulate(main()) == [{"user": "7"}, {"user": "7"}, {}]


def test_a_trace_passes_through_a_handler_without_opentelemetry(monkeypatch):
    monkeypatch.delitem(tracing.sys.modules, "opentelemetry.trace")
    outbox, echo = echoing()

    @outbox.effect("first", resource="shop", payload=dict)
    async def first(context, payload) -> dict:
        return await (await outbox.submit(echo, {})).result()

    async def main():
        async with Cluster(1, outbox=lambda: outbox):
            traced = await (await outbox.submit(first, {}, metadata={"traceparent": PARENT, "user": "7"})).result()
            return traced, await (await outbox.submit(first, {})).result()

    assert simulate(main()) == ({"traceparent": PARENT}, {})


async def test_each_attempt_is_a_span_in_the_submitters_trace(spans):
    outbox, _ = echoing()

    @outbox.effect("charge", resource="shop", payload=dict)
    def charge(context, payload) -> None:
        if context.attempt == 1:
            raise Retryable("not now")
        with span("provider"):
            pass

    def view(endpoints):
        with SyncClient(endpoints) as client:
            client.submit(Command("untraced", "shop", "echo"))
            with span("checkout"):
                client.submit(Command("a", "shop", "charge"))

    async with Cluster(1, outbox=lambda: outbox) as cluster:
        await asyncio.to_thread(view, cluster.endpoints)
    first, provider, second, checkout = spans()
    assert [each.name for each in spans()] == ["shop charge", "provider", "shop charge", "checkout"]
    assert first.parent.span_id == second.parent.span_id == checkout.context.span_id
    assert provider.parent.span_id == second.context.span_id
    assert len({each.context.trace_id for each in spans()}) == 1
    assert (first.status.description, first.attributes["fencepost.outcome"]) == ("withheld", "retry")
    assert (second.status.is_ok, second.attributes["fencepost.attempt"]) == (True, 2)


def test_effect_context_builds_a_handler_context_for_unit_tests():
    context = effect_context("a", attempt=2, metadata={"user": "7"})
    assert (context.operation_id, context.attempt, str(context.token)) == ("a", 2, "1.1")
    assert context.metadata == {"user": "7"}
    assert effect_context().operation_id != effect_context().operation_id
