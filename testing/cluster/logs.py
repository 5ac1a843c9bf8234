"""Finds the committed entries in the logs of stopped nodes, and reports where the logs disagree."""

from collections.abc import Mapping

from ...raft.core.entry import Entry
from ...storage.log.recovery import Recovered


def committed_index(logs: Mapping[str, Recovered]) -> int:
    """The highest index that is provably committed, given the logs of **all** voters after they have stopped.

    An index is committed if a log records it as the commit index. It is also committed if a majority holds its entry
    and the entry has the highest term of any log, because no candidate without that entry can win (Raft thesis section
    3.6.1).
    """
    proven = max(log.commit_index for log in logs.values())
    highest = max(log.last_term for log in logs.values())
    lasts = sorted((log.last_index for log in logs.values() if log.last_term == highest), reverse=True)
    quorum = len(logs) // 2 + 1
    return max(proven, lasts[quorum - 1]) if len(lasts) >= quorum else proven


def committed_entries(logs: Mapping[str, Recovered]) -> tuple[list[Entry], list[str]]:
    """The committed entries, and a message for each log that disagrees with them.

    Entries that one log has compacted are taken from the others.
    """
    index = committed_index(logs)
    # The most up-to-date log holds every committed entry (Raft thesis section 3.6.3).
    ranked = sorted(logs.items(), key=lambda item: _position(item[1]), reverse=True)
    name, reference = ranked[0]
    entries = {entry.index: entry for entry in reference.entries if entry.index <= index}
    problems = []
    if reference.last_index < index:
        problems.append(
            f"index {index} was committed, and {name}, the most up-to-date log, ends at {reference.last_index}"
        )
    for node, log in ranked:
        # The log of a node that was down may end in uncommitted entries of an old term. Such entries are harmless if
        # the node cannot be elected.
        voters = sum(_position(other) <= _position(log) for other in logs.values())
        stale = log.last_term < reference.last_term and voters <= len(logs) // 2
        diverged = False
        for theirs in log.entries:
            if theirs.index <= reference.previous_index:
                mine = entries.setdefault(theirs.index, theirs)
            else:
                mine = entries.get(theirs.index, theirs)
            if stale and theirs.index > log.commit_index and mine.term != theirs.term:
                diverged = True
            elif mine != theirs or (diverged and theirs.index in entries):
                problems.append(
                    f"{name} and {node} disagree about the committed entry {mine.index}: "
                    f"term {mine.term} there, term {theirs.term} here"
                )
                break
    return [entries[index] for index in sorted(entries)], problems


def _position(log: Recovered) -> tuple[int, int]:
    return log.last_term, log.last_index
