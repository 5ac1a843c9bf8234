"""Whether a resource that is a file, a directory or an object may begin empty.

A file that is missing looks the same before its first use and after its volume has gone. Only the log can tell which it
is, because it records each resource's last activation.
"""

from ..base.errors import Outcome, ResourceUnavailable
from ..base.values import suggested
from .resource import Guarantee
lazy from .state.machine import OutboxMachine


class FirstUse:
    """An adapter keeps one as ``_first_use``, and may read it on any thread. Outside a node it allows everything.

    An activation counts if it had one of ``guarantees``. With another, the name belonged to another kind of resource.
    """

    def __init__(self, resource: str, *guarantees: Guarantee) -> None:
        self._resource = resource
        self._guarantees = guarantees
        self._machine: OutboxMachine | None = None
        self.is_current = True
        """Whether this node has led, and so knows the activations. Until then, it creates nothing."""
        self.starts_anew = False
        """Whether an operator has said that the claim which is under way may find nothing."""

    def follow(self, machine: OutboxMachine) -> None:
        self._machine, self.is_current = machine, False

    @property
    def needs_fence(self) -> bool:
        """Whether the target was claimed before, so that one without a fence cannot be the right one."""
        last = self._machine.tokens.get(self._resource) if self._machine is not None else None
        return last is not None and last.guarantee in self._guarantees and not self.starts_anew

    @property
    def may_create(self) -> bool:
        return self.is_current and not self.needs_fence

    def refusal(self, found: str) -> ResourceUnavailable:
        """The error for a target that cannot be used. ``found`` says what is wrong, such as "a.db does not exist"."""
        if not self.needs_fence:
            why, step = "no leader has created it yet", "none needed: the leader does that when it claims the resource"
        else:
            why = "this cluster has used the resource before"
            step = (
                "put its data back, mount its volume or correct its location, and the commands go on; to go on without "
                f"its data, run:  {suggested('resource claim', self._resource, '--new')}"
            )
        message = f"resource {self._resource!r}: {found}, and {why}"
        return ResourceUnavailable(message, next_step=step, outcome=Outcome.RETRY)


def first_use_of(resource: object) -> FirstUse:
    """The resource's own, or one that nothing reads."""
    found = getattr(resource, "_first_use", None)
    return found if isinstance(found, FirstUse) else FirstUse("")
