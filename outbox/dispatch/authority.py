"""A leader's permission to use resources, which is valid for one term (docs/lifecycle.md)."""

from collections.abc import Callable
from typing import TypeGuard

from ...base.errors import DuplicateGeneration, FenceError, StaleLeader
from ...base.token import FencingToken


class Authority:
    """A leader's permission to use resources in one term. Checked before each send; revocation is permanent.

    This check only makes writes by a deposed leader rare. Safety comes from the fence at the resource.
    """

    __slots__ = ("_holds_lease", "_revoked", "holder", "token")

    def __init__(self, token: FencingToken, holder: str, holds_lease: Callable[[], bool]) -> None:
        """``holds_lease()``: whether this node still leads and has recent contact with a quorum."""
        self.token = token
        self.holder = holder
        self._holds_lease = holds_lease
        self._revoked = False

    @property
    def revoked(self) -> bool:
        return self._revoked

    def valid(self) -> bool:
        return not self._revoked and self._holds_lease()

    def revoke(self) -> None:
        self._revoked = True

    def is_deposed_by(self, error: BaseException | None) -> TypeGuard[FenceError]:
        """Whether a fence has refused this token, and a leader of a later term could pass that fence."""
        if isinstance(error, StaleLeader):
            return error.fence_token is None or error.fence_token.incarnation <= self.token.incarnation
        return isinstance(error, DuplicateGeneration)
