"""The optional members of a resource, each declared once, with its default."""

from collections.abc import Callable, Coroutine, Iterable, Mapping, Sequence
from contextlib import suppress
from types import MappingProxyType
from typing import Any, NamedTuple, cast

from ..base.errors import ConfigurationError, ResourceUnavailable
from ..base.field_kinds import OTHERS, FieldKinds, unknown_kinds
from ..base.shapes import Shape
from ..base.token import FencingToken
from .resource import Attempt, Guarantee, QueryStatus, Resource
from .sighting import Sighting
from .status import Exposure


class Success(NamedTuple):
    """A command that has succeeded according to the log, in ``incarnation`` and at ``position`` of its lane."""

    operation_id: str
    lane: str
    incarnation: int
    position: int


class Binding(NamedTuple):
    """For each attempt, why its values do not fit its effect, or "". ``unchecked`` says what could not be checked."""

    misfits: list[str]
    unchecked: str = ""


class Occupied(ResourceUnavailable):
    """Handlers are using all of a ledger's connections, so nothing was tried. This is not an outage: ask again."""


class EffectUnusable(ConfigurationError):
    """One effect can never work as it is defined. If ``open`` raises this, the other effects are ready for use."""


class Capabilities:
    """What a resource can say and do beyond :class:`Resource`. The built-in adapters inherit it."""

    dedupes_by_position = False
    """Whether it drops old records, and then recognises old commands only by their position in the log."""
    refusal_is_definite = False
    """Whether it deduplicates before refusing, so that a refusal proves that no earlier attempt was applied."""
    guarantee_reason: Any = ""
    """Why ``open`` or ``claim`` has weakened the guarantee. It may be a property."""
    retry_horizon_ns = 0
    """How long to retry if no attempt limit is set; 0 for the default of 23 hours."""
    missing_effects: frozenset[str] = frozenset()
    """The effects that the target cannot execute yet, for the status. Readable from any thread."""
    unusable_effects: Mapping[str, str] = MappingProxyType({})
    """The effects whose commands must wait, each with the reason. Any thread may read this mapping, so assign a new one
    instead of changing it. While it is not empty, the leader calls ``open`` from time to time, which examines these
    effects again.
    """
    status_warning: Any = ""
    """A fault that does not stop the resource, for the status. It may be a property. Readable from any thread."""
    one_per_lane = False
    """Whether it executes the attempts of a batch side by side, so that no two of them may be in the same lane."""
    no_modes = ("it gives no reason", "fencepost explain MODE_UNSUPPORTED")
    """Why the resource has no fence modes, and what to do instead."""
    revoke: Callable[[FencingToken], Coroutine[Any, Any, None]] | None = None
    """Cancels the work of a deposed leader."""
    _has_own_thread = False
    """Whether its methods only wait for a thread of its own. Any loop may then call them, and none is held up."""
    _has_workers = False
    """Whether its handlers run in other processes, so that they may change while this node leads."""
    _has_ledger = False
    """Whether :meth:`_look_up_successes` can tell which effects the target has lost. A claim may change it."""
    _address = ""
    """Where its settings say that the target is."""
    _exposures: Sequence[Exposure] = ()
    """What its last claim has found in the target's database. Readable from any thread."""

    def remedy(self, error: str) -> str:
        """What an operator can do about an outcome's error; empty if nothing is known."""
        return ""

    def _required_fields(self, effect: str) -> Iterable[str]:
        """The dotted names without which no payload fits this effect, as far as they are known. For any thread."""
        return self._field_kinds(effect).keys() - {OTHERS}

    def _field_kinds(self, effect: str) -> FieldKinds:
        """What the effect takes each field as. For any thread."""
        return unknown_kinds()

    def _shapes(self, effect: str) -> list[Shape]:
        """The fields that the effect's handler takes. Empty if it takes any, or that is unknown. For any thread."""
        return []

    async def _try_binding(self, effect: str, attempts: Sequence[Attempt]) -> Binding:
        """Convert the attempts' values as ``execute`` would, and apply nothing.

        It needs no claim, and may be called during any other call, also before ``open`` and after ``close``.
        """
        return Binding([""] * len(attempts), "this kind of resource cannot check values before it executes them")

    def _overdue_call(self) -> str:
        """The operation id of a call that its timeout has not ended, if any. Called on the node's thread."""
        return ""

    def _runs_on_thread(self) -> bool:
        """Whether a call that cannot be cancelled is running, and has not timed out. Called on the node's thread."""
        return False

    async def _rule_out(self, token: FencingToken, holder: str, attempt: Attempt) -> bool:
        """Make the target refuse this attempt and all earlier ones, should they still arrive. False if it cannot."""
        return False

    async def _find_server(self, left: str = "") -> str:
        """The server on which the ledger answers now; empty if it has none, or cannot tell. Read-only.

        ``left`` is a server that no longer has the database's address. Connections to it are given up.
        """
        return ""

    async def _look_up_successes(self, successes: Sequence[Success], server: str = "") -> list[QueryStatus]:
        """For each success, whether the ledger still has it. NOT_APPLIED proves that its effect is lost. Read-only.

        Raises :class:`ResourceUnavailable` if ``server`` is given, and another one answers.
        """
        return [QueryStatus.UNKNOWN] * len(successes)

    async def _reach(self) -> None:
        """Raise if the target cannot be reached, and write nothing.

        A resource needs this method only if neither ``open`` nor ``fence`` contacts the target.
        """

    async def _sight(self, *, watch: bool) -> Sighting:
        """Which target it leads to, and with ``watch`` who uses that. Needs no ``open``, and writes nothing.

        Only a drill or a held cluster calls this, before anything else.
        """
        return Sighting(address=self._address)

    def _mark_as_drill(self) -> None:
        """Keep its later connections from being taken for those of a living cluster."""

    def take_over(self, previous: Any) -> None:
        """After a reload, keep state of the adapter of the same class that this one replaces.

        That adapter has no call running, and is closed next.
        """


class _Undeclared:
    """The capabilities of a resource that does not inherit :class:`Capabilities`, and may have any of its members."""

    def __init__(self, resource: Resource) -> None:
        self._resource = resource

    def __getattr__(self, name: str) -> Any:
        return getattr(self._resource, name, getattr(_DEFAULTS, name))


_DEFAULTS = Capabilities()


def capabilities(resource: Resource) -> Capabilities:
    """The resource's optional members. Each is read when it is used, because a claim may change it."""
    return resource if isinstance(resource, Capabilities) else cast(Capabilities, _Undeclared(resource))


async def open_resource(resource: Resource) -> None:
    """Open a resource. Unusable effects raise no error here, because the resource's other effects still work."""
    with suppress(EffectUnusable):
        await resource.open()


def overlooks_repeats(resource: Resource) -> bool:
    """Whether it would execute a command again that a restored log sends as a new one."""
    return resource.guarantee is Guarantee.NAKED or capabilities(resource).dedupes_by_position
