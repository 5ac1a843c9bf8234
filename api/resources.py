"""Resources and their fences."""

from msgspec import Struct, field

from ..base.field_kinds import FieldKinds, unknown_kinds
from ..base.principal import READ, SUBMIT, Principal
from ..base.replies import Token
from ..base.shapes import Shape
from ..outbox.status import Mode, Paused
from .method import Method, Request, Timed, View, change, method

CANDIDATES_MAX = 1000


class Fence(Struct):
    """The highest token that a resource has stored, or the `error` from reading it."""

    kind: str
    guarantee: str
    activation: str
    token: Token | None
    holder: str
    leader_token: Token | None
    error: str


class Fences(Struct):
    resources: dict[str, Fence]


@method("resource.fences", READ)
class GetFences(Request[Fences]):
    """Ask each resource for its fence."""


class EffectFields(Struct):
    """`required` has the dotted names that every payload needs. It is empty if the node does not know of any.

    `shapes` describes the handler's type, if that takes no other fields. `may_wait` is false if no such field can keep
    a command or its follow-up waiting. `kinds` says what the effect takes each field as, with the empty name for all
    others. A field that it does not cover is not read.
    """

    required: list[str]
    shapes: list[Shape] = []
    may_wait: bool = False
    kinds: FieldKinds = field(default_factory=unknown_kinds)


@method("resource.fields", READ)
class GetEffectFields(Request[EffectFields]):
    """The fields that an effect takes from a payload. A caller that may submit to the resource needs no other right."""

    resource: str
    effect: str

    def view_for(self, principal: Principal) -> View | None:
        return dict if principal.may(SUBMIT, self.resource) else None


class Candidate(Struct, array_like=True):
    """A command that has not been submitted."""

    id: str
    lane: str
    payload: bytes
    metadata: dict[str, str] = {}


class Misfits(Struct):
    """`misfits` says for each candidate why its values do not fit the effect. The text is empty if they do.

    `unchecked` says what could not be checked, and why. `misfits` still lists the problems that the remaining checks
    have found.
    """

    misfits: list[str]
    unchecked: str = ""


@method("resource.bind", READ)
class BindPayloads(Request[Misfits]):
    """Ask the leader whether up to 1,000 payloads fit an effect. Nothing is committed, and no effect is applied.

    A caller that may submit to the resource needs no other right.
    """

    resource: str
    effect: str
    candidates: list[Candidate]

    def view_for(self, principal: Principal) -> View | None:
        return dict if principal.may(SUBMIT, self.resource) else None


class Claimed(Struct):
    resource: str
    token: Token


@change("resource.claim", idempotent=True)
class ClaimResource(Request[Claimed]):
    """Claim a resource's fence again, for example after the resource was restored from a backup.

    With `new`, a SQLite file, directory or S3 object that is gone is replaced by an empty one.
    """

    name: str
    new: bool = False


class ResourceMode(Mode):
    resource: str
    now_ns: int


@change("resource.mode", idempotent=True)
class SetMode(Request[ResourceMode]):
    """Set a fence's mode to `observe` or `enforce`.

    Without `mode`, the call only reports the current mode and needs only the right `read`.
    """

    resource: str
    mode: str = ""
    quiet_ns: int = 0

    def rule(self) -> Method:
        return self.method if self.mode else Method(self.method.name, READ)


class Release(Struct):
    """`owner` is the other cluster that owned the resource, if any."""

    resource: str
    owner: str | None
    token: Token | None
    holder: str | None
    released: bool


@change("resource.release", idempotent=True)
class ReleaseResource(Request[Release]):
    """Take over a resource from the cluster `owner`.

    Without `owner`, the call only reports the current owner and needs only the right `read`.
    """

    resource: str
    owner: str = ""

    def rule(self) -> Method:
        return self.method if self.owner else Method(self.method.name, READ)


class PauseRequest(Timed[Paused]):
    name: str
    note: str = ""
    by: str = ""

    def sent_by(self, principal: Principal) -> None:
        self.by = str(principal)


@change("resource.pause", idempotent=True, while_halted=True)
class PauseResource(PauseRequest):
    """Stop starting attempts on a resource, even after a change of leader. Submissions are still accepted."""


@change("resource.resume", idempotent=True, while_halted=True)
class ResumeResource(PauseRequest):
    """End the pause of a resource."""
