"""Serves ``cluster.release``: checks the sources, and then records the release or lists what it would start."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Collection, Sequence
from contextlib import AsyncExitStack
from functools import partial

from ...api.hold import ReleaseCluster, Released
from ...api.method import serves
from ...base.drills import is_drill
from ...base.errors import Busy, NotFound, NotLeader, OutcomeUnknown, WrongState
from ...base.holds import RELEASE_LEVEL, began_with_hold, release_without
from ...base.replies import Reply
from ...outbox.dispatch.sources import Leadership
from ...raft.node.apply.counterparts import Counterpart
from ...raft.node.calls import PendingCall, unknown
from ...sources.agreement.events import RELEASE_KEY, Store, source_key
from ...sources.coordinator import SourceCoordinator
from .checking import Checked, check_source
from .preview import Preview
from .reading import SourceReader


class ReleaseCalls:
    def __init__(self, sources: Callable[[], SourceCoordinator], require_leader: Callable[[], None]) -> None:
        self._sources = sources
        self._require_leader = require_leader
        self._checking = False

    @serves(ReleaseCluster)
    def release(self, request: ReleaseCluster, reply: Reply[Released]) -> None:
        tenure, sources = self._tenure(request), self._sources()
        records, defined = sources.records, dict(sources.sources)
        if not tenure.hold and (request.dry_run or not request.unchecked):
            reply(Released(was_held=False), None)
            return
        if self._checking:  # Two concurrent checks would each mistake the other's reads for those of a live cluster.
            raise Busy("the leader is still checking the sources for another call", next_step="retry")
        call = PendingCall(records.loop, reply, request.limit_s, partial(_unfinished, request))
        if not tenure.hold:
            self._store(request, tenure, call, Released(was_held=False))
            return
        messages, preview = records.messages(), Preview(records, tenure.token)

        async def check() -> Released:
            async with asyncio.timeout(request.limit_s), AsyncExitStack() as tables:
                found = await asyncio.gather(*(check_source(*each, messages) for each in defined.items()))
                body, readers = Released(True, [each.check for each in found]), {}
                _overrule(found, request.unchecked)
                # A source whose state could not be read has been reported, and its rows cannot be listed.
                for name in (each.check.name for each in found if each.is_readable and request.dry_run):
                    tables.push_async_callback((table := defined[name].connect()).close)
                    since = messages.log.record(source_key(name)).issued
                    readers[name] = SourceReader(table, since, keeps=bool(defined[name].keep_ns))
                if request.dry_run:
                    await preview.complete(body, readers, request.limit)
                return body

        def checked(body: Released | None, error: BaseException | None) -> None:
            self._checking = False
            if call.ended:
                return
            if body is None:
                raise _unfinished(request) if isinstance(error, TimeoutError) or error is None else error
            if request.dry_run:
                call.answer(body)
            elif first := next((each for each in body.sources if each.obstacle), None):
                raise WrongState(f"nothing was released, because {first.obstacle}", next_step=first.remedy)
            else:
                self._store(request, tenure, call, body)

        sources.runtime.run(check, call.contained(checked))
        self._checking = True

    def _tenure(self, request: ReleaseCluster) -> Leadership:
        self._require_leader()
        sources = self._sources()
        if is_drill(origin := sources.records.directory.identity.origin):
            raise WrongState("a drill is never released", next_step="fencepost cluster allow NAME...")
        if not began_with_hold(origin):
            raise WrongState("this cluster was not restored or recovered with --hold", next_step="check --endpoints")
        tenure = sources.records.effects.acting
        if tenure is None or bool(tenure.hold) != sources.records.directory.identity.is_held:
            raise NotLeader("this node was elected, but is not ready to lead yet")
        if undefined := set(request.unchecked) - set(sources.sources):
            raise NotFound(f"the leader has no source {min(undefined)!r}", next_step="fencepost status")
        if not request.dry_run:
            sources.records.levels.require("releasing a held cluster", RELEASE_LEVEL)
        return tenure

    def _store(self, request: ReleaseCluster, tenure: Leadership, call: PendingCall, body: Released) -> None:
        records, incarnation = self._sources().records, tenure.token.incarnation
        unchecked = sorted({*request.unchecked, *records.unchecked()})
        store = Store(RELEASE_KEY, Counterpart(incarnation=incarnation, accepted=tuple(unchecked)))

        def stored(applied: bool) -> None:
            if applied:
                call.answer(body)
            else:
                call.fail(_unfinished(request))

        records.write(tenure, [store], call.contained(stored), by=request.by)


def _overrule(found: Sequence[Checked], unchecked: Collection[str]) -> None:
    """Handle the sources that could not be checked.

    Those in ``unchecked`` no longer prevent the release. For the others, the remedy shows how to release anyway.
    """
    unknown_ones = [each.check for each in found if each.is_unknown]
    command = release_without(sorted({*unchecked, *(each.name for each in unknown_ones)}))
    way_out = f"make sure that no other cluster uses it, and run:  {command}"
    for check in unknown_ones:
        if check.name in unchecked:
            check.obstacle = check.remedy = ""
        else:
            check.remedy = f"{check.remedy}; or {way_out}" if check.remedy else way_out


def _unfinished(request: ReleaseCluster) -> Busy | OutcomeUnknown:
    if request.dry_run:
        return Busy("the sources could not be read in time", next_step="pass a longer --timeout")
    return unknown("the cluster was released", "run the command again")
