"""Majority arithmetic: what a set of voters has agreed on.

A joint configuration needs a majority of both the old and the new voters (thesis section 4.3). An election is therefore
lost as soon as it is lost in either group.
"""

from collections.abc import Mapping
from enum import Enum

from .configuration import Configuration


class VoteResult(Enum):
    PENDING = "pending"
    WON = "won"
    LOST = "lost"


UNBOUNDED = 1 << 62
"""The result of :func:`majority_value` for an empty set of voters. It is so large that it is never the minimum."""


def majority_vote(voters: tuple[str, ...], votes: Mapping[str, bool]) -> VoteResult:
    """The state of an election among ``voters``. ``votes`` is keyed by node id, and votes of other nodes
    are ignored.
    """
    quorum = len(voters) // 2 + 1
    granted = refused = 0
    for voter in voters:
        vote = votes.get(voter)
        if vote is True:
            granted += 1
        elif vote is False:
            refused += 1
    if granted >= quorum or not voters:
        return VoteResult.WON
    if len(voters) - refused < quorum:
        return VoteResult.LOST
    return VoteResult.PENDING


def majority_value(voters: tuple[str, ...], values: Mapping[str, int]) -> int:
    """The largest value that a majority of ``voters`` has reached. A voter without a value counts as 0."""
    if not voters:
        return UNBOUNDED
    reached = sorted([values.get(voter, 0) for voter in voters], reverse=True)
    return reached[len(voters) // 2]


def vote_result(configuration: Configuration, votes: Mapping[str, bool]) -> VoteResult:
    """The state of an election under a configuration, joint or not."""
    result = majority_vote(configuration.voters, votes)
    if configuration.outgoing and result is not VoteResult.LOST:
        other = majority_vote(configuration.outgoing, votes)
        if other is not VoteResult.WON:
            return other
    return result


def quorum_value(configuration: Configuration, values: Mapping[str, int]) -> int:
    """The largest value that a quorum has reached, such as a match index or a time of last contact."""
    value = majority_value(configuration.voters, values)
    if configuration.outgoing:
        value = min(value, majority_value(configuration.outgoing, values))
    return value
