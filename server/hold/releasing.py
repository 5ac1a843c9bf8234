"""Serves ``cluster.release``: checks the databases, and then records the release or lists what it would start.

The status page gets the latest of the dry runs that are made on its behalf, however many viewers it has.
"""

import asyncio
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import AsyncExitStack
from functools import partial

from ...api.hold import RELEASE_TIMEOUT_S, PreviewRelease, ReleaseCluster, Released, ReleasePreview, SharedResource
from ...api.method import serves
from ...base.drills import is_drill
from ...base.errors import Busy, NotFound, NotLeader, OutcomeUnknown, WrongState
from ...base.holds import began_with_hold, release_without
from ...base.replies import Reply
from ...base.units import SECOND
from ...outbox.dispatch.calls.batch import text_of
from ...outbox.dispatch.context import ManagedResource
from ...outbox.dispatch.sources import Leadership
from ...raft.node.apply.counterparts import Counterpart
from ...raft.node.calls import PendingCall, unknown
from ...sources.agreement.events import RELEASE_KEY, Store, source_key
from ...sources.coordinator import SourceCoordinator
from .checking import Checked, check_source
from .preview import Preview
from .reading import SourceReader
from .sharing import shared_resources

PREVIEW_REST_NS = 3 * SECOND
"""The least pause between two dry runs for the status page. After a longer run, the pause is as long as the run."""
PREVIEW_FRESH_NS = 30 * SECOND
"""If nobody has asked for this long after the next dry run was due, the last one is too old to be shown."""


class ReleaseCalls:
    def __init__(
        self,
        sources: Callable[[], SourceCoordinator],
        require_leader: Callable[[], None],
        managed: Mapping[str, ManagedResource],
    ) -> None:
        self._managed = managed
        self._sources = sources
        self._require_leader = require_leader
        self._checking = False
        self._preview, self._preview_due_at = ReleasePreview(held=True), 0
        self._waiting: list[Callable[[], None]] | None = None
        """The operators' calls that wait for a dry run of the status page to end; None if no such run is under way."""

    @serves(PreviewRelease)
    def preview(self, request: PreviewRelease, reply: Reply[ReleasePreview]) -> None:
        self._require_leader()
        records = self._sources().records
        if not records.directory.identity.is_held:
            reply(ReleasePreview(held=False), None)
            return
        began = records.loop.now()

        def ended(body: Released | None, error: BaseException | None) -> None:
            self._preview = ReleasePreview(True, body, text_of(error) if error else "", records.effects.now_ns())
            now = records.loop.now()
            self._preview_due_at = now + max(PREVIEW_REST_NS, now - began)

        if not self._checking and began >= self._preview_due_at:
            if began > self._preview_due_at + PREVIEW_FRESH_NS:
                self._preview = ReleasePreview(held=True)
            self.release(ReleaseCluster(dry_run=True, timeout_s=RELEASE_TIMEOUT_S), ended)
            self._waiting = []
        reply(self._preview, None)

    @serves(ReleaseCluster)
    def release(self, request: ReleaseCluster, reply: Reply[Released]) -> None:
        tenure, sources = self._tenure(request), self._sources()
        records, defined = sources.records, dict(sources.sources)
        if not tenure.hold and (request.dry_run or not request.unchecked):
            reply(Released(was_held=False), None)
            return
        if self._waiting is not None:
            self._wait(request, reply, self._waiting)
            return
        if self._checking:  # Two concurrent checks would each mistake the other's reads for those of a live cluster.
            raise Busy("the leader is still checking the databases for another call", next_step="retry")
        call = PendingCall(records.loop, reply, request.limit_s, partial(_unfinished, request))
        if not tenure.hold:
            self._store(request, tenure, call, Released(was_held=False))
            return
        messages, preview = records.messages(), Preview(records, tenure.token, self._managed)
        found: list[Checked] = []

        async def check() -> Released:
            async with asyncio.timeout(request.limit_s), AsyncExitStack() as tables:
                found.extend(await asyncio.gather(*(check_source(*each, messages) for each in defined.items())))
                body, readers = Released(True, [each.check for each in found]), {}
                # Skip a source that could not be read. Its check already reports that.
                for name in (each.check.name for each in found if each.is_readable and request.dry_run):
                    tables.push_async_callback((table := defined[name].connect()).close)
                    since = messages.log.record(source_key(name)).issued
                    readers[name] = SourceReader(table, since, keeps=bool(defined[name].keep_ns))
                if request.dry_run:
                    await preview.complete(body, readers, request.limit)
                return body

        def checked(body: Released | None, error: BaseException | None) -> None:
            if call.ended:
                return
            if body is None:
                # A closing node cancels the check. Report that as unfinished, since raising it would fail the node.
                is_cut_off = isinstance(error, TimeoutError) or not isinstance(error, Exception)
                raise _unfinished(request) if is_cut_off or error is None else error
            _overrule(found, body.shared, request.unchecked)
            if request.dry_run:
                call.answer(body)
            elif first := next(iter(body.obstacles()), None):
                raise WrongState(f"nothing was released, because {first.obstacle}", next_step=first.remedy)
            else:
                self._store(request, tenure, call, body)

        def ended(body: Released | None, error: BaseException | None) -> None:
            waiting, self._checking, self._waiting = self._waiting, False, None
            call.contained(checked)(body, error)
            for go_on in waiting or ():
                go_on()

        def check_resources(body: Released | None, error: BaseException | None) -> None:
            if body is None:
                return ended(body, error)
            resources = {
                name: each for name, each in records.effects.resources.items() if name not in request.unchecked
            }

            async def look() -> Released:
                body.shared = await shared_resources(resources, {each.database for each in found})
                return body

            return records.effects.runtime.run(look, ended)

        sources.runtime.run(check, check_resources)
        self._checking = True

    def _wait(self, request: ReleaseCluster, reply: Reply[Released], waiting: list[Callable[[], None]]) -> None:
        """Make an operator's call once the status page's dry run has ended, unless the call has timed out by then."""
        call = PendingCall(self._sources().records.loop, reply, request.limit_s, partial(_unfinished, request))

        def go_on() -> None:
            if not call.ended:
                self.release(request, lambda body, error: call.fail(error) if error else call.answer(body))  # type: ignore[arg-type]  # Only our own errors.

        waiting.append(call.contained(go_on))

    def _tenure(self, request: ReleaseCluster) -> Leadership:
        self._require_leader()
        sources = self._sources()
        if is_drill(origin := sources.records.directory.identity.origin):
            raise WrongState("a drill is never released", next_step="fencepost cluster allow NAME...")
        if not began_with_hold(origin):
            raise WrongState("this cluster is not held, and never was", next_step="check --endpoints")
        tenure = sources.records.effects.acting
        if tenure is None or bool(tenure.hold) != sources.records.directory.identity.is_held:
            raise NotLeader("this node was elected, but is not ready to lead yet")
        if undefined := set(request.unchecked) - {*sources.sources, *sources.records.effects.resources}:
            raise NotFound(f"the leader has no source or resource {min(undefined)!r}", next_step="fencepost status")
        return tenure

    def _store(self, request: ReleaseCluster, tenure: Leadership, call: PendingCall, body: Released) -> None:
        records, incarnation = self._sources().records, tenure.token.incarnation
        unchecked = sorted({*(self._sources().sources.keys() & request.unchecked), *records.unchecked()})
        store = Store(RELEASE_KEY, Counterpart(incarnation=incarnation, accepted=tuple(unchecked)))

        def stored(applied: bool) -> None:
            if applied:
                call.answer(body)
            else:
                call.fail(_unfinished(request))

        records.write(tenure, [store], call.contained(stored), by=request.by)


def _overrule(found: Sequence[Checked], shared: Sequence[SharedResource], unchecked: Collection[str]) -> None:
    """Handle the sources that could not be checked, and the resources that seem to be in use.

    Those in ``unchecked`` no longer prevent the release. For the others, the remedy shows how to release anyway.
    """
    unknown_ones = [each.check for each in found if each.is_unknown]
    command = release_without(
        sorted({*unchecked, *(each.name for each in unknown_ones), *(each.name for each in shared)})
    )
    for resource in shared:
        resource.remedy = (
            "stop that cluster if this one is to replace it, and otherwise stop this one; "
            f"if that is an unrelated cluster, or its machine is gone for good, run:  {command}"
        )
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
