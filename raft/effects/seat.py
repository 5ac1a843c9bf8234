"""One resource within a tenure."""

from __future__ import annotations

import asyncio

from ..ports import Resource
from .activation import ActivationState
from .dispatcher import Dispatcher
from .measures import ResourceMeasures


class Seat:
    """One resource within a tenure."""

    __slots__ = (
        "_measures",
        "_state",
        "claim_failures",
        "claiming",
        "dispatcher",
        "filled",
        "last_error",
        "overdue",
        "resource",
        "retry",
    )

    def __init__(self, resource: Resource, dispatcher: Dispatcher, measures: ResourceMeasures) -> None:
        self.resource = resource
        self.dispatcher = dispatcher
        self._measures = measures
        self.state = ActivationState.ELECTED
        self.filled = False
        """The queue has been filled from the replicated state; from then on, new commands are offered."""
        self.claiming = False
        self.claim_failures = 0
        """Troubles since the last effect that succeeded: a claim alone does not show that it is well."""
        self.retry: asyncio.TimerHandle | None = None
        self.overdue: asyncio.TimerHandle | None = None
        """Fires when a required resource has been away for too long."""
        self.last_error = ""

    @property
    def state(self) -> ActivationState:
        return self._state

    @state.setter
    def state(self, state: ActivationState) -> None:
        self._state = state
        self._measures.entered(state)
