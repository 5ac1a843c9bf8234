"""The payload of a follow-up."""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Never, overload

from ..outbox.state.command_state import CommandState

if TYPE_CHECKING:

    class _OrNone[Result = Any]:
        """Tells a type checker that a field is ``Result | None``, but plain ``Any`` if no result type is named."""

        @overload
        def __get__(self: _OrNone[Never], instance: object, owner: object) -> Any: ...
        @overload
        def __get__(self, instance: object, owner: object) -> Result | None: ...
        def __get__(self, instance: object, owner: object) -> Any: ...
        def __set__(self, instance: object, value: Result | None) -> None: ...


@dataclass(frozen=True, kw_only=True)
class Ending[Request = Any, Result = Any]:
    """The payload of a follow-up: how a command ended. ``request`` is that command's payload.

    ``Ending[Order, str]`` converts ``request`` and ``result`` to these types; a bare ``Ending`` has JSON values.
    ``result`` is None unless the command succeeded. ``omitted`` names ``request`` or ``result`` if it was replaced by
    None: a result above 64 KiB or one that is not JSON, or what would take the payload past its size limit.
    """

    command_id: str
    resource: str
    effect: str
    state: CommandState
    if TYPE_CHECKING:
        result: _OrNone[Result] = _OrNone()
        error: str | None = None
        request: Request = ...  # type: ignore[assignment]  # Only a payload near the size limit is ever omitted.
    else:
        result: Result | None = None
        error: str | None = None
        request: Request | None = None
    omitted: tuple[str, ...] = ()
