"""Which kind of state machine each peer runs, and whether a new member would fit the voters.

A member with another kind acknowledges entries that it cannot apply, and then stops. As a voter, it could take the
majority with it. The voters themselves may differ for a while, because a cluster gains a machine by a rolling restart.
"""

from collections import Counter
from collections.abc import Callable
from typing import NamedTuple

from .configuration import Configuration

_NAMES = {
    "memory": "a state machine in memory",
    "disk": "a state machine on disk",
    "sqlite": "a SqliteMachine",
    "log": "a Log",
}


class PeerMachine(NamedTuple):
    exists: bool
    kind: str
    version: int

    def __str__(self) -> str:
        return _NAMES.get(self.kind, "a state machine") if self.exists else "no state machine"


class Misfit(NamedTuple):
    why: str
    remedy: str


class PeerMachines:
    """What each peer has said in its latest handshake, even in one that was refused for it."""

    def __init__(self, node: str, own: PeerMachine, configuration: Callable[[], Configuration]) -> None:
        self._configuration = configuration
        self._machines = {node: own}
        self.handshakes: Counter[str] = Counter()

    def note(self, peer: str, machine: PeerMachine) -> None:
        self._machines[peer] = machine
        self.handshakes[peer] += 1

    def misfit(self, node: str, version: int = 0) -> Misfit | None:
        """Why ``node`` cannot become a voter of a cluster whose machine has ``version``. None if it can, or is one."""
        configuration, own = self._configuration(), self._machines.get(node)
        if own is None or configuration.is_voter(node) or (usual := self._of_voters(configuration)) is None:
            return None
        why = f"{node} was started with {own}, and the cluster runs {usual}"
        if own.exists and not usual.exists:
            return Misfit(why, f"restart the voters with your program first, or restart {node} without a machine")
        start = f"stop {node}, and start the cluster's program in its place, with the same settings"
        if usual.exists and not own.exists:
            return Misfit(why, f"{start} (`fencepost node start` has no machine)")
        if own.kind != usual.kind:
            return Misfit(why, f"{start} and without the files of the other machine")
        if 0 < own.version < version:
            why = f"{node} was started with version {own.version} of the state machine, and the cluster has {version}"
            return Misfit(why, start)
        return None

    def _of_voters(self, configuration: Configuration) -> PeerMachine | None:
        """What most of the known voters run. In a tie, that is a machine."""
        known = [self._machines[node] for node in configuration.voters if node in self._machines]
        machines = [each for each in known if each.exists]
        if len(machines) * 2 < len(known):
            return PeerMachine(False, "", 0)
        kinds = Counter(each.kind for each in machines)
        return PeerMachine(True, max(kinds, key=kinds.__getitem__), 0) if machines else None
