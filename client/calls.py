"""Calls to one node, the leader, any node or all nodes. Not on the hot path."""

import asyncio
from contextlib import suppress
from dataclasses import dataclass
from typing import Any

from ..base.errors import ConfigurationError, FencepostError, NoEndpoint, NoLeader, NotLeader, OutcomeUnknown
from .engine import Engine
from .link import Endpoint, LinkLost
from .requests import closed_error, no_endpoint
from .search import PROBE, PROBE_PAUSE_S
from .uncertainty import after_unknown


class _NoReply(Exception):
    """The endpoint did not reply, and it is safe to try another endpoint."""


@dataclass
class RetryingCall:
    """One admin call, including its retries."""

    engine: Engine
    method: str
    parameters: dict[str, Any]
    timeout_s: float
    idempotent: bool = True
    """Whether the call may be resent after a lost connection."""
    writes: bool = False
    """Whether the call changes state, so that its outcome is unknown if no reply arrives."""
    _unanswered: bool = False

    async def send(self, endpoint: str | None, leader: bool) -> Any:
        if endpoint is not None:
            return await self.to_one(endpoint)
        return await (self.to_leader() if leader else self.to_any())

    async def to_one(self, address: str) -> Any:
        endpoint = self.engine.endpoints.at(address)
        if endpoint is None:
            raise ConfigurationError(f"{address!r} is not an address", next_step="write it as host:port")
        try:
            async with asyncio.timeout(self.timeout_s):
                return await self._ask(endpoint)
        except TimeoutError as error:
            raise self._timed_out([endpoint.line()], {address: error}) from error
        except _NoReply as error:
            cause = endpoint.busy or NoEndpoint(
                f"{address} could not be reached: {endpoint.last_status}",
                tried=[endpoint.line()],
                next_step="start the node, or check the address",
            )._after({address: endpoint.failure})
            raise self._failure(cause) from error

    async def to_any(self) -> Any:
        endpoints = self.engine.endpoints
        try:
            async with asyncio.timeout(self.timeout_s):
                for endpoint in endpoints.rotation():
                    try:
                        return await self._ask(endpoint)
                    except NotLeader as error:
                        raise self._failure(error)  # noqa: B904 - the result is ``error`` or is caused by it
                    except (_NoReply, FencepostError) as error:
                        if not isinstance(error, _NoReply) and error is not endpoint.refusal:
                            raise
        except TimeoutError as error:
            raise self._timed_out(endpoints.tried(), endpoints.failures()) from error
        raise self._failure(self._unreachable())

    async def to_leader(self) -> Any:
        endpoints = self.engine.endpoints
        try:
            async with asyncio.timeout(self.timeout_s):
                while (leader := await self.engine.search.leader()) is not None:
                    with suppress(_NoReply, NotLeader):
                        reply = await self._ask(leader)
                        # Any node gives its status, so one that was deposed since the probe does not refuse.
                        if self.method != "status" or reply.get("role", "leader") == "leader":
                            return reply
                    await asyncio.sleep(PROBE_PAUSE_S)
        except TimeoutError as error:
            message = f"no leader answered {self.method} within {self.timeout_s:g} s"
            cause = endpoints.why_no_leader() or NoLeader(
                message, tried=endpoints.tried(), next_step="fencepost status"
            )
            raise self._failure(endpoints.overload() or endpoints.credentials_refusal() or cause) from error
        raise self._failure(self._unreachable())

    async def _ask(self, endpoint: Endpoint) -> Any:
        engine = self.engine
        # The endpoint may have been removed since this call began. Nothing would close a new link to a removed
        # endpoint.
        if endpoint.link is None and not engine.closed and endpoint in engine.endpoints:
            # Other callers share this connection attempt. Unlike ``await``, ``asyncio.wait`` never cancels the attempt.
            await asyncio.wait({engine.search.connect(endpoint)})
        if engine.closed:
            raise self._failure(closed_error())
        if endpoint.link is None:
            raise self._failure(endpoint.refusal) if endpoint.refusal else _NoReply
        try:
            return await engine.call_on(endpoint.link, self.method, self.parameters)
        except LinkLost as error:
            self._unanswered = True
            raise _NoReply if self.idempotent else self._failure(error) from error
        except NotLeader:
            raise
        except FencepostError as error:
            raise self._failure(error)  # noqa: B904 - the result is ``error`` or is caused by it
        except asyncio.CancelledError:
            self._unanswered = True
            if self.writes:
                endpoint.last_status = f"received {self.method} and did not answer in time"
            raise

    def _failure(self, cause: FencepostError) -> FencepostError:
        if not (self.writes and self._unanswered):
            if self.writes and isinstance(cause, NoEndpoint | NoLeader):
                cause.message += "; nothing was committed"
            return cause
        message = f"{self.method} may have been executed: {cause.message}"
        tried = cause.tried or self.engine.endpoints.tried()
        return after_unknown(OutcomeUnknown(message, tried=tried, next_step="fencepost status"), cause)

    def _timed_out(self, tried: list[str], failures: dict[str, BaseException | None]) -> FencepostError:
        message = f"no endpoint answered {self.method} within {self.timeout_s:g} s"
        error = NoEndpoint(message, tried=tried, next_step="fencepost status, or allow more time")
        return self._failure(error._after(failures))

    def _unreachable(self) -> FencepostError:
        if self.engine.closed:
            return closed_error()
        endpoints = self.engine.endpoints
        return endpoints.refusal() or no_endpoint(f"for {self.method}", endpoints, consequence="")


async def call_each(
    engine: Engine, method: str, parameters: dict[str, Any], timeout_s: float, discover: bool
) -> dict[str, Any | FencepostError]:
    now = asyncio.get_running_loop().time
    deadline = now() + timeout_s
    listed = [endpoint for endpoint in engine.endpoints if endpoint.listed]

    async def ask(endpoints: list[Endpoint], name: str, asked: dict[str, Any], within_s: float) -> dict[Endpoint, Any]:
        async def one(endpoint: Endpoint) -> Any:
            try:
                return await RetryingCall(engine, name, asked, within_s).to_one(endpoint.address)
            except FencepostError as error:
                return error

        return dict(zip(endpoints, await asyncio.gather(*map(one, endpoints)), strict=True))

    async def ask_unlisted() -> dict[Endpoint, Any]:
        if not discover:
            return {}
        # Use half the timeout, so that a configured node that hangs leaves time to ask the discovered ones.
        for endpoint, status in (await ask(listed, "status", PROBE, timeout_s / 2)).items():
            if isinstance(status, dict) and endpoint.link is not None:
                engine.search.heard(endpoint.link, status)
        return await ask([each for each in engine.endpoints if not each.listed], method, parameters, deadline - now())

    answers, others = await asyncio.gather(ask(listed, method, parameters, timeout_s), ask_unlisted())
    answered = {endpoint.node_id for endpoint, body in answers.items() if not isinstance(body, FencepostError)}
    for endpoint, body in others.items():
        if not isinstance(body, FencepostError) and endpoint.node_id not in answered:
            answered.add(endpoint.node_id)
            answers[endpoint] = body
    return {endpoint.address: body for endpoint, body in answers.items()}
