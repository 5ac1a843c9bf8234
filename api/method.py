"""How an admin method is defined. The router, access checks, clients, HTTP API and docs all use the definitions.

A method is a :class:`Request` subclass that names its reply type and is decorated with :func:`method` or
:func:`change`. Requests and replies are sent as maps and unknown keys are ignored, so a field that is added later needs
a default.
"""

from collections.abc import Callable, Mapping
from functools import cache
from typing import Annotated, Any, ClassVar, NamedTuple, Self, get_args

import msgspec
from msgspec import UNSET, Meta, Struct, UnsetType

from ..base.errors import CommandInvalid, FrameInvalid, Outcome
from ..base.principal import OPERATE, Principal
from ..base.values import ExactNumber
from ..raft.reports import Consistency, Read
lazy from ..leases.state.state import Lease

TIMEOUT_S = 30.0
TIMEOUT_MAX_S = 3600.0
_ENUMERATIONS = ("consistency", "state", "order")


View = Callable[[dict[str, Any]], dict[str, Any]]
"""A function that removes from a reply whatever the caller may not see, or raises ``PermissionDenied``."""


class Method(NamedTuple):
    name: str
    right: str
    consistency: Consistency | None = None
    """The default consistency if the method is a :class:`Query`, and None for other methods."""
    audited: bool = False
    writes: bool = False
    """Whether the method changes state, so that an unanswered call leaves the outcome unknown."""
    idempotent: bool = True
    """Whether a client may repeat an unanswered call."""
    by_scope: bool = False
    """Whether a caller may use the method if it has rights to just the scopes that the request names."""
    while_cut_off: bool = False
    """Whether a node serves the method even if it is too far behind to know of recently revoked credentials.

    Operators need such methods to diagnose an outage.
    """
    while_halted: bool = True
    """Whether the leader of a halted cluster serves the method.

    A halted log may be given up for a newer copy, and whatever it has acknowledged is then lost. So it takes only the
    changes that withdraw something, and those that an operator needs in order to end the halt.
    """
    while_held: bool = True
    """Whether a held cluster serves the method.

    A held cluster does not compare its log with any database. It grants no lease either, because the lease's fencing
    token would be higher than those of the old cluster, which may still be running.
    """
    while_stalled: bool = False
    """Whether a leader that applies nothing serves the method, as long as it has missed no change of credentials."""


class Request[R](Struct, omit_defaults=True):
    """The parameters of a method that replies with ``R``."""

    method: ClassVar[Method]
    reply_type: ClassVar[Any]

    @classmethod
    def parse(cls, parameters: dict[str, Any]) -> Self:
        """Build the request from its parameters, or raise :class:`CommandInvalid`.

        A null parameter takes its default, and so does an empty string for an enumeration. A number may stand
        for its text, such as the id 17.
        """
        given = {k: v for k, v in parameters.items() if v is not None and (v != "" or k not in _ENUMERATIONS)}
        for name in _text_fields(cls):
            if type(given.get(name)) in (int, float):
                given[name] = str(given[name])
        try:
            return msgspec.convert(given, cls, strict=False)
        except msgspec.ValidationError as error:
            raise CommandInvalid(f"parameters of {cls.method.name}: {error}") from error

    def parse_reply(self, body: Any) -> R:
        try:
            reply: R = msgspec.convert(body, self.reply_type)
        except msgspec.ValidationError as error:
            outcome = Outcome.UNKNOWN if self.rule().writes else None
            raise FrameInvalid(f"cannot read the reply to {self.method.name}: {error}", outcome=outcome) from error
        return reply

    def rule(self) -> Method:
        """The definition that is used to authorize and audit this request.

        It differs from ``method`` if the parameters make the request read-only.
        """
        return self.method

    def scopes(self, leases: Mapping[bytes, Lease]) -> list[str]:
        """The scopes that this request concerns. ``leases`` is used to look up the scope of a lease."""
        return []

    def view_for(self, principal: Principal) -> View | None:
        """A filter that gives a caller without the method's right a reduced reply, or None to deny the call."""
        return None

    def sent_by(self, principal: Principal) -> None:
        """Overwrite the fields that depend on who the caller is."""


@cache
def _text_fields(request: type[Struct]) -> list[str]:
    texts = (str, str | None, str | UnsetType)
    return [each.encode_name for each in msgspec.structs.fields(request) if each.type in texts]


class Query[R](Request[R], kw_only=True):
    """A read of one node's state. The router waits for ``consistency``, and the handler returns the reply."""

    consistency: Consistency | None = None


class Timed[R](Request[R], kw_only=True):
    """A request for which the node waits at most ``timeout_s``. A value of 0 selects the default timeout."""

    timeout_s: Annotated[float, Meta(ge=0, le=TIMEOUT_MAX_S)] = 0

    @property
    def limit_s(self) -> float:
        return self.timeout_s or TIMEOUT_S


class QueryReply(Struct, kw_only=True):
    read: Read | UnsetType = UNSET


class Empty(Struct):
    pass


def method[Class: type[Request[Any]]](
    name: str, right: str, consistency: Consistency | None = None, **flags: bool
) -> Callable[[Class], Class]:
    """Define a method. The arguments are the fields of :class:`Method`."""

    def define(request: Any) -> Any:
        if issubclass(request, Query) == (consistency is None):
            raise TypeError(f"{name}: a Query needs a default consistency, and nothing else has one")
        request.method = Method(name, right, consistency, **flags)
        (request.reply_type,) = get_args(request.__orig_bases__[0])
        return request

    return define


def change[Class: type[Request[Any]]](
    name: str, *, idempotent: bool, while_halted: bool = False, while_held: bool = True
) -> Callable[[Class], Class]:
    """Define a method with which an operator changes something."""
    return method(
        name,
        OPERATE,
        audited=True,
        writes=True,
        idempotent=idempotent,
        while_halted=while_halted,
        while_held=while_held,
    )


def serves[Handler: Callable[..., Any]](*requests: type[Request[Any]]) -> Callable[[Handler], Handler]:
    """Mark a handler for the router: ``(query) -> reply`` for a :class:`Query`, otherwise ``(request, Reply)``."""

    def mark(handler: Any) -> Any:
        handler.serves = requests
        return handler

    return mark


def to_wire(value: Any) -> Any:
    """A request or reply, or a part of one, as the dicts and lists that are sent."""
    return msgspec.to_builtins(value, builtin_types=(bytes, ExactNumber))
