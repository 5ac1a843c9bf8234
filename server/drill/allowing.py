"""Serves ``cluster.allow``: watches the targets for signs of a living cluster, and then stores the permits."""

from collections.abc import Callable, Mapping
from functools import partial

from ...api.drill import Allowed, AllowUse, Permitted
from ...api.method import serves
from ...base.errors import Busy, CommandInvalid, NotFound, NotLeader, OutcomeUnknown, WrongState
from ...base.logs import get_logger
from ...base.replies import Reply
from ...outbox.capabilities import capabilities
from ...outbox.dispatch.calls.batch import text_of
from ...outbox.dispatch.coordinator import EffectsCoordinator
from ...outbox.dispatch.tenure import Tenure
from ...outbox.resource import Resource
from ...outbox.sighting import Sighting
from ...raft.node.apply.counterparts import Counterpart
from ...raft.node.calls import PendingCall, unknown
from ...sources.agreement.events import Store, server_key
from ...sources.coordinator import Source, SourceCoordinator
from ...sources.settings import as_source
from .permits import Drill, Part, place_of
from .watching import watch

_LOG = get_logger("fencepost")

_SERVERS = "drill servers"
"""The key that saves the backup's servers, because the drill's own claims overwrite the records that name them."""

_Seen = dict[Part, Sighting | BaseException]


class DrillCalls:
    def __init__(
        self,
        drill: Drill,
        effects: EffectsCoordinator,
        sources: Callable[[], SourceCoordinator],
        require_leader: Callable[[], None],
    ) -> None:
        self._drill = drill
        self._effects = effects
        self._sources = sources
        self._require_leader = require_leader
        self._watching = False

    @serves(AllowUse)
    def allow(self, request: AllowUse, reply: Reply[Allowed]) -> None:
        tenure, sources, parts = self._tenure(request), self._sources(), self._drill.parts()
        # Watch every source, even if unnamed, because it can show who uses the database of a named resource.
        watched = {part: each for part, each in parts.items() if part.name in request.names or part.subject == "source"}
        call, seen = PendingCall(sources.records.loop, reply, request.limit_s, _unfinished), _Seen()

        def ended(part: Part, sighting: Sighting, error: BaseException | None) -> None:
            seen[part] = error or sighting
            self._watching = len(seen) < len(watched)
            if not (self._watching or call.ended):
                self._store(request, tenure, call, watched, {part: seen[part] for part in watched})

        self._watching = True
        resources = self._effects.resources
        for part in watched:
            done = call.contained(partial(ended, part))
            if part.subject == "source":
                sources.runtime.run(partial(_watch_source, part, sources.sources[part.name]), done)
            else:
                self._effects.runtime.run(partial(_watch_resource, part, resources[part.name]), done)

    def _tenure(self, request: AllowUse) -> Tenure:
        self._require_leader()
        if not self._drill.is_on:
            raise WrongState("this cluster is no drill, and needs no permission", next_step="check --endpoints")
        if (tenure := self._effects.acting) is None:
            raise NotLeader("this node was elected, but is not ready to lead yet")
        if not request.names:
            raise CommandInvalid("no resource or source was named", next_step="fencepost status")
        if undefined := set(request.names) - {part.name for part in self._drill.parts()}:
            raise NotFound(f"the leader has no resource or source {min(undefined)!r}", next_step="fencepost status")
        if self._watching:
            raise Busy("the leader is still checking the names of another call", next_step="retry")
        return tenure

    def _store(
        self, request: AllowUse, tenure: Tenure, call: PendingCall, watched: Mapping[Part, object], seen: _Seen
    ) -> None:
        drill, records = self._drill, self._sources().records
        servers = self._servers_of_backup()
        named = {part: self._judged(part, seen, servers) for part in seen if part.name in request.names}
        stores = [
            Store(part.key, Counterpart(history=place_of(each), incarnation=tenure.token.incarnation))
            for part, each in named.items()
        ]
        stores.insert(0, Store(_SERVERS, Counterpart(incarnation=tenure.token.incarnation, accepted=servers)))

        def stored(applied: bool) -> None:
            if not applied:
                call.fail(_unfinished())
                return
            for part, each in named.items():
                drill.note(part, watched[part], each)
                _LOG.info("drill_allowed", **{part.subject: part.name}, checked=each.shows_users, by=request.by)
            for session in self._effects.sessions():
                if session.retry is not None:
                    session.claim()
            allowed = [Permitted(*part, each.shows_users) for part, each in named.items()]
            call.answer(Allowed(allowed, list(dict.fromkeys(part.name for part in drill.waiting()))))

        records.write(tenure, stores, call.contained(stored), by=request.by)

    def _servers_of_backup(self) -> tuple[str, ...]:
        records = self._sources().records
        kept = records.applied.get(_SERVERS)
        if kept and kept.incarnation == records.directory.incarnation:
            return kept.accepted
        return tuple(each.history for key, each in records.applied.items() if key.startswith(server_key("")))

    def _judged(self, part: Part, seen: _Seen, servers: tuple[str, ...]) -> Sighting:
        """Combine the sightings of this part's database. Raises :class:`WrongState` if it must not be allowed."""
        if isinstance(own := seen[part], BaseException):
            remedy = getattr(own, "next_step", "") or "check its settings"
            raise WrongState(f"nothing was allowed, because {part} cannot be checked: {text_of(own)}", next_step=remedy)
        if not own.database:
            return own
        same = [each for each in seen.values() if isinstance(each, Sighting) and each.database == own.database]
        # Skip the checks for a database that is allowed already, because the drill itself would show as its user.
        is_new = place_of(own) not in map(self._drill.permit, self._drill.parts())
        if is_new and (user := next((each.user for each in same if each.user), "")):
            why = f"a living cluster uses the database of {part}: {user}"
        elif is_new and own.database in servers:
            why = f"{part} leads to the very database that the cluster used when the backup was saved"
        else:
            return own._replace(shows_users=any(each.shows_users for each in same))
        raise WrongState(
            f"nothing was allowed, because {why}", next_step="give the drill the address of a copy, and restart it"
        )


async def _watch_resource(part: Part, resource: Resource) -> Sighting:
    return await watch(part, partial(capabilities(resource)._sight, watch=True))


async def _watch_source(part: Part, source: Source) -> Sighting:
    table = source.connect()
    try:
        with as_source(part.name):
            return await watch(part, partial(table.sight, watch=True), table.poll_s)
    finally:
        await table.close()


def _unfinished() -> OutcomeUnknown:
    return unknown("the names were allowed", "run the command again; if a source polls rarely, add --timeout 60s")
