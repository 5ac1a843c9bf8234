"""Divides a log into *rounds*, so that no operation id is used for two commands of one round. Needs feature level 8.

With ``reuse_ids_after``, and below feature level 9, an id can be used again some time after its command has finished.
A new round begins as soon as that happens to a command that finished in the current round. The ids of follow-ups depend
on the round, because the log has no other way to tell a new command from an identical one that it has forgotten.
"""

from bisect import bisect_left

from msgspec import Struct


class Rounds(Struct, frozen=True, array_like=True):
    current: int = 0
    began_ns: int = 0
    """The cluster time at which the current round began."""
    began_after: tuple[int, ...] = ()
    """The log index after which each round began. Rounds that are older than every remembered command are dropped."""

    def of(self, index: int) -> int:
        """The round in which the command with this log index was submitted."""
        return self.current - len(self.began_after) + bisect_left(self.began_after, index)

    def next(self, index: int, time_ns: int, lowest_remembered: int) -> Rounds:
        needed = self.began_after[bisect_left(self.began_after, lowest_remembered) :]
        return Rounds(self.current + 1, time_ns, (*needed, index))
