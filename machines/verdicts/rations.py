"""The leader refuses a ``Log``'s appends while its disk, and those of a majority, still have room for a truncation."""

from ...base.errors import Busy, LogFull
from ...raft.node.loop import RaftLoop
from ..engine import Engine, Room
from .decide import is_majority
from .decider import Decider


class Rations:
    def __init__(self, loop: RaftLoop, engine: Engine, decider: Decider) -> None:
        self._raft, self._engine, self._decider = loop.raft, engine, decider
        self._room: Room | None = None
        self._earlier = self._taken = 0
        """The bytes that were admitted before and after the last measurement. Neither may have been on the disk yet."""

    def full_nodes(self) -> list[str]:
        """The nodes for whose disks appends are refused. It is empty if they are not."""
        if (room := self._engine._room) is None:
            return []
        full, configuration = self._decider.full_members(), self._raft.configuration
        if room.is_full or (full and not is_majority(configuration, {*configuration.members}.difference(full))):
            return sorted({*full, self._raft.node_id} if room.is_full else full)
        return []

    def take(self, proposal: bytes) -> None:
        """Raises :class:`LogFull`, or :class:`Busy` if only the next measurement can tell."""
        if (room := self._engine._room) is None or not self._engine._takes_room(proposal):
            return
        if room is not self._room:
            self._room, self._earlier, self._taken = room, self._taken, 0
        if nodes := ", ".join(self.full_nodes()):
            raise LogFull(f"nothing was appended, because the disk of the log is nearly full on {nodes}")
        if self._earlier + self._taken + len(proposal) > room.proposal_bytes:
            raise Busy("the log's disk is nearly full, so appends wait until its room is measured again")
        self._taken += len(proposal)
