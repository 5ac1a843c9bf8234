"""Where the voters' states come from, and so which of them can have one fault in common. No clock and no I/O."""

from __future__ import annotations

import math
from collections.abc import Collection, Mapping
from typing import NamedTuple

from ....raft.core.messages import Ballot


class _State(NamedTuple):
    node: str
    is_replaced: bool
    """Whether the node has taken a copy since. Its ballot then no longer says where this state came from."""


def origin(node: str, ballots: Mapping[str, Ballot]) -> str:
    """Follow the sources of unconfirmed copies. Nodes with the same origin may have inherited the same fault."""
    passed: list[str] = []
    while node not in passed and node in ballots and ballots[node].source:
        passed.append(node)
        node = ballots[node].source
    return min(passed[passed.index(node) :]) if node in passed else node


def is_at_fault(odd: str, others: Collection[str], ballots: Mapping[str, Ballot], *, if_unsure: bool) -> bool:
    """Whether no single fault can have reached all the other nodes and spared ``odd``."""
    if ballots[odd].is_edited and not any(ballots[node].is_edited for node in others):
        return True
    lines = [_ancestry(node, ballots) for node in others]
    originals = {_State(node, is_replaced=False) for node, each in ballots.items() if not each.source}
    if sum(any(state in line for line in lines) for state in originals) > 1:
        return True
    # A fault that all the others have inherited from a state was there before the first of them copied that state.
    # So a node that has copied it later has the fault too, and cannot differ because of it.
    shared, own = set(lines[0]).intersection(*lines), _ancestry(odd, ballots)
    # Beyond the nearest state that ``odd`` has in common with one of them, those two have inherited the same faults.
    beyond = [state for state in own if any(state in line for line in lines)][1:] if _are_ordered(ballots) else []
    if any(own.get(state, 0) <= min(line[state] for line in lines) for state in shared.difference(beyond)):
        return False
    # The others may share a state of which no ballot tells. And a fault in copying spares a node that is no copy.
    return True if shared and ballots[odd].source else if_unsure


def _are_ordered(ballots: Mapping[str, Ballot]) -> bool:
    """Whether the ballots tell for each copy if its source gave it before or after taking a copy itself."""
    copies = [each for each in ballots.values() if each.source]
    return all(each.source in ballots and each.copied_at != ballots[each.source].copied_at for each in copies)


def _ancestry(node: str, ballots: Mapping[str, Ballot]) -> dict[_State, float]:
    """The node's state, and those from which it is known to descend, each with the index at which it was copied."""
    state, index = _State(node, is_replaced=False), math.inf
    found: dict[_State, float] = {}
    while state not in found:
        found[state] = index
        if not state.is_replaced and (ballot := ballots.get(state.node)) and ballot.source:
            source, index = ballots.get(ballot.source), ballot.copied_at
            state = _State(ballot.source, is_replaced=source is not None and source.copied_at > index)
    return found
