"""Lets the voters that have given way vote together again, if no majority exists without them."""

from collections.abc import Mapping

from ...raft.node.loop import RaftLoop
from .decide import is_majority
from .members import Members
from .messages import END_PAUSE, Report
from .repair import REST_FACTOR

HOLD_TIMEOUTS = 10
"""For how many election timeouts at most the leader admits no proposals while those voters take their copies."""


class Rejoining:
    """Holds proposals back while the voters that have given way take their copies.

    Otherwise the leader would settle entries alone during each copy. The receiver would differ on those and give way
    again, without ever voting. Two nodes with a new release could then not take over, and a program that is not
    deterministic would never be split. So when one such voter asks for a copy, all of them are told to take one.
    """

    def __init__(self, loop: RaftLoop, members: Members) -> None:
        self._loop, self._members = loop, members
        self._out: list[str] = []
        """The voters for which proposals are held back now."""
        self._began_at = self._next_at = 0
        """When the last hold began, and when the next one may begin."""
        self._rest_factor = REST_FACTOR
        """The time until the next hold, as a multiple of the last one's length. It doubles with each hold."""

    @property
    def holds(self) -> bool:
        return bool(self._out)

    def look(self, reports: Mapping[str, Report], last_proposal: int) -> None:
        """The leader calls this regularly. ``last_proposal`` is the last proposal that it has staged."""
        raft, voters, now = self._loop.raft, self._members.voters(), self._loop.now()
        unable = {node: each for node, each in reports.items() if node in voters and not each.able}
        out = [node for node, each in unable.items() if each.differs_at or each.failure.error]
        is_due = any(map(raft.waits_for_copy, out)) and not is_majority(raft.configuration, {*voters}.difference(out))
        if is_due and not self._out and now >= self._next_at and raft.node_id not in unable:
            self._out, self._began_at = out, now
        if not self._out:
            return
        back = {node for node, each in reports.items() if each.able and each.staged >= last_proposal}
        if back.issuperset(self._out) or now >= self._began_at + HOLD_TIMEOUTS * raft.options.election_timeout:
            self._out, self._next_at = [], now + self._rest_factor * (now - self._began_at)
            self._rest_factor *= 2
        # A voter whose copy began before the hold may give way again. Tell it to take the next copy without a pause.
        else:
            self._members.send(out, END_PAUSE)
