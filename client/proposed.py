"""What ``Client.propose`` returns."""

from typing import TYPE_CHECKING, Any

from ..base.values import json_or_text
from ..outbox.requests import Answer


class Proposed[R = Any](Answer):
    """The answer to :meth:`Client.propose`. ``result``, ``index``, ``term`` and ``replayed`` are as in
    :class:`Applied`. If the cluster has no state machine, ``result`` is empty bytes.
    """

    if TYPE_CHECKING:
        result: R  # type: ignore[assignment]  # It is decoded.

    command_ids: tuple[str, ...] = ()
    """The ids of the commands that ``apply`` has enqueued, in that order."""

    @property
    def value(self) -> Any:
        """The same as ``result``, except that bytes are decoded as in any :class:`Answer`."""
        return json_or_text(self.result) if isinstance(self.result, bytes) else self.result
