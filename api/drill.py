"""The admin method that lets a drill use its resources and sources."""

from msgspec import Struct

from ..base.principal import Principal
from .method import Timed, change


class Permitted(Struct):
    """A `subject`, which is a resource or a source. Unless it is `checked`, a living cluster may be using it."""

    subject: str
    name: str
    checked: bool


class Allowed(Struct):
    """`waiting` has the names that the drill may still not use."""

    allowed: list[Permitted]
    waiting: list[str]


@change("cluster.allow", idempotent=True, while_halted=True)
class AllowUse(Timed[Allowed]):
    """Let a drill use the resources and sources with these `names`, for as long as they lead where they do now.

    The leader watches them for some seconds. If a living cluster uses one of them, none is allowed.
    """

    names: tuple[str, ...]
    by: str = ""

    def sent_by(self, principal: Principal) -> None:
        self.by = str(principal)
