"""The building blocks of replies to admin calls. Each part of a node declares what it reports with them."""

from collections.abc import Callable
from typing import Annotated

from msgspec import Meta, Struct

from .token import FencingToken

Int64 = Annotated[int, Meta(extra_json_schema={"format": "int64"})]


type Reply[R] = Callable[[R | None, BaseException | None], None]
"""The callback through which a handler sends its reply or error. It is called on the node's loop, now or later."""


class Token(Struct):
    """A fencing token, as decimal strings."""

    incarnation: str
    term: str

    @classmethod
    def of(cls, token: FencingToken) -> Token:
        return cls(str(token.incarnation), str(token.term))
