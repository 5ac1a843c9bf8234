"""Decides which resources and sources a drill may use.

A permit is a record in the log. It names the place to which a resource or source led when the operator allowed it, and
counts only in its incarnation. The place is looked up again before every claim, on whichever node makes that.

Nothing shows where a Python handler sends its calls, or which account a secret belongs to. But a drill that gets the
wrong settings usually gets all of them. So such a resource is used only while the databases are the allowed ones.
"""

import hashlib
from collections.abc import Awaitable, Callable, Iterator, Mapping
from typing import NamedTuple

from ...base.drills import allow_command, is_drill
from ...base.errors import WrongState
from ...outbox.capabilities import capabilities
from ...outbox.dispatch.calls.timeouts import ANSWER_TIMEOUT_S, bounded
from ...outbox.dispatch.permits import Permits
from ...outbox.resource import Resource
from ...outbox.sighting import Sighting
from ...outbox.state.on_end import MACHINE
from ...outbox.status import Finding, Severity
from ...raft.node.apply.counterparts import Counterpart
from ...storage.directory.identity import DataDirectory

_DATABASE = "database "
_NOT_NAMED = "this is a drill, which may not use it yet"
_MOVED = "this is a drill, and it leads to another place than the one that was allowed, or its server was restarted"


class Part(NamedTuple):
    subject: str
    """``resource`` or ``source``."""
    name: str

    @property
    def key(self) -> str:
        return f"drill-{self.subject} {self.name}"

    def __str__(self) -> str:
        return f"{self.subject} {self.name!r}"


def place_of(seen: Sighting) -> str:
    """What a permit stores. It is a digest, because an address may hold a secret."""
    digest = hashlib.sha256(ascii(seen.database or seen.address).encode()).hexdigest()[:32]
    return f"{_DATABASE}{digest}" if seen.database else digest


class Drill(Permits):
    """Checks whether a drill may use a resource or a source. Its methods may be called on any thread."""

    def __init__(
        self,
        directory: DataDirectory,
        records: Callable[[], Mapping[str, Counterpart]],
        resources: Callable[[], Mapping[str, object]],
        sources: Callable[[], Mapping[str, object]],
    ) -> None:
        self._directory = directory
        self._records = records
        self._defined = {"resource": resources, "source": sources}
        self._seen: dict[Part, tuple[object, str]] = {}
        """For each part, the definition that was last looked up here, and its place."""

    @property
    def is_on(self) -> bool:
        """Whether the cluster is a drill. This can change, because a node that joins learns it from its first peer."""
        return is_drill(self._directory.identity.origin)

    def parts(self) -> dict[Part, object]:
        """The definitions. The application's state machine is left out, because it is a part of the restored log."""
        found = {Part(key, name): each for key, defined in self._defined.items() for name, each in defined().items()}
        return {part: each for part, each in found.items() if part != ("resource", MACHINE)}

    def permit(self, part: Part) -> str:
        """The place at which the part may be used; empty if there is none."""
        record = self._records().get(part.key)
        return record.history if record and record.incarnation == self._directory.incarnation else ""

    def _place(self, part: Part, definition: object) -> str:
        looked_up, place = self._seen.get(part, (None, ""))
        return place if looked_up is definition else ""

    def note(self, part: Part, definition: object, seen: Sighting) -> None:
        self._seen[part] = definition, place_of(seen)

    def is_confirmed(self, part: Part) -> bool:
        """Whether the part was last seen at the place that is allowed."""
        return self._place(part, self.parts().get(part)) == self.permit(part) != ""

    def waiting(self) -> dict[Part, str]:
        """The parts that an operator has to name, each with the reason."""
        found = {}
        for part, definition in self.parts().items():
            if not (permit := self.permit(part)):
                found[part] = _NOT_NAMED
            elif self._place(part, definition) not in ("", permit):
                found[part] = _MOVED
        return found

    async def check(self, part: Part, definition: object, sight: Callable[[], Awaitable[Sighting]]) -> None:
        """Raises :class:`WrongState` unless the part may be claimed now, and the errors of an unavailable target."""
        remedy = allow_command([part.name])
        if not (permit := self.permit(part)):
            raise WrongState(_NOT_NAMED, next_step=remedy)
        async with bounded(ANSWER_TIMEOUT_S, f"{part} when asked where it leads"):
            seen = await sight()
        self.note(part, definition, seen)
        if place_of(seen) != permit:
            raise WrongState(_MOVED, next_step=remedy)
        if not seen.database and (other := next(self._unconfirmed_databases(), None)):
            message = f"this is a drill, and it waits until {other} is found at the place that was allowed"
            raise WrongState(message, next_step="fencepost status")

    def _unconfirmed_databases(self) -> Iterator[Part]:
        return (
            each for each in self.parts() if self.permit(each).startswith(_DATABASE) and not self.is_confirmed(each)
        )

    # -- Permits ------------------------------------------------------------------------------------

    async def admit(self, name: str, resource: Resource) -> None:
        if self.is_on and name != MACHINE:
            capabilities(resource)._mark_as_drill()
            await self.check(Part("resource", name), resource, lambda: capabilities(resource)._sight(watch=False))

    def withholds(self, name: str) -> bool:
        if not self.is_on or name == MACHINE:
            return False
        part = Part("resource", name)
        return part in self.waiting() or (self.is_confirmed(part) and any(self._unconfirmed_databases()))

    # -- health -------------------------------------------------------------------------------------

    def amend(self, found: list[Finding]) -> list[Finding]:
        """Add the drill's findings, and drop others about the parts that await a permit, except disagreements."""
        if not self.is_on:
            return found
        waiting, cluster = self.waiting(), self._directory.cluster_id
        own = [
            Finding(*part, Severity.FAILING, "drill", reason, allow_command([part.name]))
            for part, reason in waiting.items()
        ]
        others = [each for each in found if (each.subject, each.name) not in waiting or each.cause == "disagreement"]
        names = list(dict.fromkeys(part.name for part in waiting))
        remedy = f"if none of these leads to production, run:  {allow_command(names)}" if names else ""
        return [*own, *others, Finding("cluster", cluster, Severity.NOTICE, "drill", "this is a drill", remedy)]
