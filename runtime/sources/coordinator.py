"""Runs a relay for each source while this node leads, and reports their state."""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Callable, Mapping
from concurrent.futures import Future
from functools import partial
from typing import Any, NamedTuple

from ...raft.effects.coordinator import EffectsCoordinator
from ...raft.effects.runtime import ThreadRuntime
from ...raft.effects.tenure import Tenure
from ...raft.logs import get_logger
from ...raft.node.observers import LoopObserver
from ...raft.node.service import ClientService
from .intake import Intake
from .relay import Progress, Relay
from .table import Owner, Table, scope

_LOG = get_logger("fencepost.sources")


class Source(NamedTuple):
    kind: str
    connect: Callable[[], Table]


class SourceCoordinator(LoopObserver):
    """The relays share a thread of their own, since effects may run on the node's loop or block theirs."""

    def __init__(
        self, sources: Mapping[str, Source], cluster_id: str, effects: EffectsCoordinator, service: ClientService
    ) -> None:
        self._sources = sources
        self._cluster_id = cluster_id
        self._effects = effects
        self._service = service
        self._runtime: ThreadRuntime | None = None
        self._tenure: Tenure | None = None
        self._deposed: Future[None] = Future()
        self._progress: dict[str, Progress] = {}
        self._relayed_before: Counter[str] = Counter()

    def before_turn_ends(self, now: int) -> None:
        if (tenure := self._effects.acting) is not self._tenure:
            self.stopped()
            if tenure is not None:
                self._start(tenure)

    def stopped(self) -> None:
        self._deposed.cancel()
        self._relayed_before.update({name: each.relayed for name, each in self._progress.items()})
        self._tenure, self._progress = None, {}

    def _start(self, tenure: Tenure) -> None:
        loop = asyncio.get_running_loop()
        new_loop = type(loop) if type(loop).__module__ == "uvloop" else asyncio.new_event_loop
        self._runtime = self._runtime or ThreadRuntime(loop, new_loop=new_loop)
        self._tenure, self._deposed = tenure, Future()
        owner = Owner(self._cluster_id, tenure.token.incarnation, tenure.token.term)
        effects = {scope(name, effect) for name, each in self._effects.status().items() for effect in each["effects"]}
        for name, source in self._sources.items():
            relay = Relay(name, source.connect, owner, effects, Intake(self._service, tenure.authority.valid), loop)
            self._progress[name] = relay.progress
            self._runtime.run(partial(_run, relay, self._deposed), _ended)

    def status(self) -> dict[str, dict[str, Any]]:
        body = {}
        for name, source in self._sources.items():
            progress = self._progress.get(name) or Progress("follower" if self._effects.token is None else "waiting")
            survey = progress.survey
            body[name] = {
                "kind": source.kind,
                "state": progress.state,
                **{field: getattr(survey, field, None) for field in ("backlog", "oldest_s", "refused")},
                "refused_rows": [_refused_row(*row) for row in survey.refused_rows] if survey else [],
                "relayed": self._relayed_before[name] + progress.relayed,
                "last_error": progress.last_error,
            }
        return body

    async def close(self) -> None:
        if self._runtime is not None:
            await self._runtime.close()


async def _run(relay: Relay, deposed: Future[None]) -> None:
    """Cancels the relay once, and waits until it has closed its connections."""
    async with asyncio.TaskGroup() as tasks:
        tasks.create_task(relay.run())
        await asyncio.wrap_future(deposed)


def _ended(result: None, error: BaseException | None) -> None:
    if isinstance(error, Exception):
        _LOG.error("relay failed", exc_info=error)


def _refused_row(row_id: int, *texts: object) -> dict[str, Any]:
    valid = (str(text).encode("utf-8", "backslashreplace").decode() for text in texts)
    return {"id": row_id, **dict(zip(("operation_id", "resource", "lane", "error"), valid, strict=True))}
