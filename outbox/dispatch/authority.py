"""A leader's permission to use resources, which is valid for one term (docs/lifecycle.md)."""

from __future__ import annotations

from collections.abc import Callable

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
