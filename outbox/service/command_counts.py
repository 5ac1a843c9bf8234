"""Counters of the commands that a node has applied since it started."""

from itertools import chain, groupby
from operator import attrgetter

from ..state.changes import Changes
from ..state.codec import INTERVENTIONS
from ..state.command_state import CommandState

_resource_and_state = attrgetter("resource", "state")


class CommandCounts:
    def __init__(self) -> None:
        self.submitted = 0
        """New commands applied, counted on every node."""
        self.ended: dict[str, dict[CommandState, int]] = {}
        """Commands that finished or went in doubt, by resource and state. A redriven command may count twice."""
        self.decisions: dict[tuple[str, str], int] = {}
        """The number of commands changed by each of the :data:`INTERVENTIONS`, by resource and intervention."""

    def commands_changed(self, changes: Changes) -> None:
        self.submitted += changes.submitted
        for kind, commands, _ in changes.changed:
            if kind in INTERVENTIONS:
                key = (commands[0].resource, INTERVENTIONS[kind])
                self.decisions[key] = self.decisions.get(key, 0) + len(commands)
        for (resource, state), run in groupby(chain(map(_resource_and_state, changes.settled), changes.outdated)):
            ended = self.ended.setdefault(resource, {})
            ended[state] = ended.get(state, 0) + len(list(run))
