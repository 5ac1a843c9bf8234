"""Questions to nodes: one, the leader, the first that answers, or all of them.

Seldom and not hot, so they are plain coroutines over the engine's links.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from typing import Any

from ...raft.core.errors import ConfigurationError, FencepostError, NoEndpoint, NoLeader, NotLeader, OutcomeUnknown
from .engine import Engine
from .link import ClientLink, Endpoint, LinkLost
from .requests import closed_error, no_endpoint
from .search import PROBE_PAUSE_S


class _NotReached(Exception):
    """The endpoint has no link and none could be made: the call was certainly not sent."""


async def _link_of(engine: Engine, endpoint: Endpoint) -> ClientLink:
    if endpoint.link is None and not engine.closed:
        # Other callers share the attempt, so waiting must not cancel it.
        await asyncio.wait({engine.search.connect(endpoint)})
    if engine.closed:
        raise closed_error()
    if endpoint.link is None:
        raise endpoint.refusal or _NotReached
    return endpoint.link


async def _ask(engine: Engine, endpoint: Endpoint, method: str, parameters: dict[str, Any], idempotent: bool) -> Any:
    """One call on one endpoint. Raises _NotReached, LinkLost if idempotent, or the node's error."""
    link = await _link_of(engine, endpoint)
    future = engine.call_on(link, method, parameters)
    try:
        return await future
    except LinkLost as error:
        if idempotent:
            raise
        raise OutcomeUnknown(
            f"{method} may have been executed: {error.message}",
            tried=[endpoint.line()],
            next_step="fencepost status",
        ) from error
    except asyncio.CancelledError:
        if not idempotent and not engine.closed:
            endpoint.said = f"received {method} and did not answer in time"
        raise


def _out_of_time(method: str, timeout_s: float, tried: Sequence[str], idempotent: bool) -> FencepostError:
    if idempotent:
        return NoEndpoint(
            f"no endpoint answered {method} within {timeout_s:g} s",
            tried=tried,
            next_step="fencepost status, or allow more time",
        )
    return OutcomeUnknown(
        f"{method} may have been executed: no answer within {timeout_s:g} s",
        tried=tried,
        next_step="fencepost status",
    )


async def call_one(
    engine: Engine, address: str, method: str, parameters: dict[str, Any], timeout_s: float, idempotent: bool
) -> Any:
    endpoint = engine.endpoints.at(address)
    if endpoint is None:
        raise ConfigurationError(f"{address!r} is not an address", next_step="write it as host:port")
    try:
        async with asyncio.timeout(timeout_s):
            return await _ask(engine, endpoint, method, parameters, idempotent)
    except TimeoutError as error:
        raise _out_of_time(method, timeout_s, [endpoint.line()], idempotent) from error
    except (_NotReached, LinkLost) as error:
        raise endpoint.busy or NoEndpoint(
            f"{address} could not be reached: {endpoint.said}",
            tried=[endpoint.line()],
            next_step="start the node, or check the address",
        ) from error


def _unreachable(engine: Engine, method: str) -> FencepostError:
    if engine.closed:
        return closed_error()
    for endpoint in engine.endpoints:
        if (refusal := endpoint.refusal) is not None:
            return type(refusal)(refusal.message, tried=engine.endpoints.tried(), next_step=refusal.next_step)
    return no_endpoint(f"for {method}", engine.endpoints, consequence="")


async def call_any(engine: Engine, method: str, parameters: dict[str, Any], timeout_s: float, idempotent: bool) -> Any:
    try:
        async with asyncio.timeout(timeout_s):
            for endpoint in engine.endpoints.rotation():
                try:
                    return await _ask(engine, endpoint, method, parameters, idempotent)
                except (_NotReached, LinkLost):
                    continue
                except FencepostError as error:
                    if error is not endpoint.refusal:
                        raise
    except TimeoutError as error:
        raise _out_of_time(method, timeout_s, engine.endpoints.tried(), idempotent) from error
    raise _unreachable(engine, method)


async def call_leader(
    engine: Engine, method: str, parameters: dict[str, Any], timeout_s: float, idempotent: bool
) -> Any:
    sent = False
    try:
        async with asyncio.timeout(timeout_s):
            while (leader := await engine.search.leader()) is not None:
                sent = True
                try:
                    return await _ask(engine, leader, method, parameters, idempotent)
                except (_NotReached, LinkLost, NotLeader):
                    sent = False  # Or it was refused, which is as certain.
                await asyncio.sleep(PROBE_PAUSE_S)
    except TimeoutError as error:
        if sent and not idempotent:
            raise _out_of_time(method, timeout_s, engine.endpoints.tried(), idempotent) from error
        raise engine.endpoints.overload() or NoLeader(
            f"no leader answered {method} within {timeout_s:g} s",
            tried=engine.endpoints.tried(),
            next_step="fencepost status",
        ) from error
    raise _unreachable(engine, method)


async def call_each(
    engine: Engine, method: str, parameters: dict[str, Any], timeout_s: float, discover: bool
) -> dict[str, Any | FencepostError]:
    now = asyncio.get_running_loop().time
    deadline = now() + timeout_s
    listed = [endpoint for endpoint in engine.endpoints if endpoint.listed]

    async def ask(endpoints: list[Endpoint], name: str, within_s: float) -> dict[Endpoint, Any]:
        async def one(endpoint: Endpoint) -> Any:
            try:
                return await call_one(engine, endpoint.address, name, parameters, within_s, True)
            except FencepostError as error:
                return error

        return dict(zip(endpoints, await asyncio.gather(*map(one, endpoints)), strict=True))

    async def ask_unlisted() -> dict[Endpoint, Any]:
        if not discover:
            return {}
        # Half the time, so that a listed node that hangs leaves some for the others.
        for endpoint, status in (await ask(listed, "status", timeout_s / 2)).items():
            if isinstance(status, dict) and endpoint.link is not None:
                engine.search.heard(endpoint.link, status)
        return await ask([each for each in engine.endpoints if not each.listed], method, deadline - now())

    answers, others = await asyncio.gather(ask(listed, method, timeout_s), ask_unlisted())
    answered = {endpoint.node_id for endpoint, body in answers.items() if not isinstance(body, FencepostError)}
    for endpoint, body in others.items():
        if not isinstance(body, FencepostError) and endpoint.node_id not in answered:
            answered.add(endpoint.node_id)
            answers[endpoint] = body
    return {endpoint.address: body for endpoint, body in answers.items()}
