"""The committed entries in the logs that stopped nodes left, and where those logs disagree."""

from __future__ import annotations

from collections.abc import Mapping

from ...raft.core.entry import Entry
from ...storage.recovery import Recovered


def committed_index(logs: Mapping[str, Recovered]) -> int:
    """Up to where the logs of **all** voters prove that entries are committed, with every process ended.

    A recorded commit index is one proof. The other: an entry of the highest term that any log holds,
    found on a majority. Nobody without it can win an election any more, because each of that majority
    has a log that is more up to date (Raft thesis section 3.6.1).
    """
    proven = max(log.commit_index for log in logs.values())
    highest = max(log.last_term for log in logs.values())
    lasts = sorted((log.last_index for log in logs.values() if log.last_term == highest), reverse=True)
    quorum = len(logs) // 2 + 1
    return max(proven, lasts[quorum - 1]) if len(lasts) >= quorum else proven


def committed_entries(logs: Mapping[str, Recovered]) -> tuple[list[Entry], list[str]]:
    """The committed entries, and every disagreement of the logs about them, one sentence each.

    A log may begin behind a snapshot: what it gave up is committed, and taken from those that still have it.
    """
    index = committed_index(logs)
    # The most up-to-date log holds every committed entry (Raft thesis section 3.6.3).
    name, reference = max(logs.items(), key=lambda item: (item[1].last_term, item[1].last_index))
    entries = {entry.index: entry for entry in reference.entries if entry.index <= index}
    problems = []
    if reference.last_index < index:
        problems.append(
            f"index {index} was committed, and {name}, the most up-to-date log, ends at {reference.last_index}"
        )
    for node, log in logs.items():
        for theirs in log.entries:
            if theirs.index <= reference.previous_index:
                mine = entries.setdefault(theirs.index, theirs)
            else:
                mine = entries.get(theirs.index, theirs)
            if mine != theirs:
                problems.append(
                    f"{name} and {node} disagree about the committed entry {mine.index}: "
                    f"term {mine.term} there, term {theirs.term} here"
                )
                break
    return [entries[index] for index in sorted(entries)], problems
