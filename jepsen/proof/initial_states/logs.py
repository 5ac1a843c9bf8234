"""Initial states with diverged logs and votes: figures from the Raft paper, and interrupted elections."""

from functools import partial
from itertools import groupby

from .past import Disk, Log, Past, initial_state

# The logs of figure 7 of the Raft paper, as terms: the leader of term 8 and the followers (a) to (f).
_FIGURE_7 = {
    "leader": (1, 1, 1, 4, 4, 5, 5, 6, 6, 6),
    "a": (1, 1, 1, 4, 4, 5, 5, 6, 6),
    "b": (1, 1, 1, 4),
    "c": (1, 1, 1, 4, 4, 5, 5, 6, 6, 6, 6),
    "d": (1, 1, 1, 4, 4, 5, 5, 6, 6, 6, 7, 7),
    "e": (1, 1, 1, 4, 4, 4, 4),
    "f": (1, 1, 1, 2, 2, 2, 3, 3, 3, 3, 3),
}


def _log_of(terms: tuple[int, ...]) -> Log:
    """A log with these terms; the first entry of each term is its no-op."""
    log = Log()
    for term, run in groupby(terms):
        log = log.extended(term, len(list(run)) - 1)
    return log


def _figure_7(past: Past, letter: str) -> None:
    """Give the nodes logs from figure 7 of the Raft paper. One node gets the leader's log, one gets the log of follower
    ``letter``, and the others get random followers' logs.

    The state is from before the election of term 8. A majority must have voted in the newest term that occurs in any
    log, so those voters get that term as their current term. Each node's commit index is a random committed index.
    """
    letters = ["leader", letter, *(past.random.choice("abcdef") for _ in past.names[2:])]
    logs = {name: _FIGURE_7[each] for name, each in zip(past.names, letters, strict=True)}
    newest = max(max(terms) for terms in logs.values())
    leader = max(past.names, key=lambda name: (max(logs[name]) == newest, len(logs[name])))
    # Find the nodes that could have voted for the newest leader. When it campaigned, its log had only the entries of
    # earlier terms, so nodes with more recent logs refused their votes.
    inherited = tuple(term for term in logs[leader] if term < newest)
    voters = [name for name in past.names if name == leader or _may_vote(logs[name], inherited, newest)]
    voters = voters[: len(past.names) // 2 + 1] if leader in voters[: len(past.names) // 2 + 1] else voters
    past.lead(newest, leader)
    committed = _committed(list(logs.values()), logs[leader])
    for name, terms in logs.items():
        term, vote = (newest, leader) if name in voters else (max(terms), "")
        same = next(
            (place for place, (one, other) in enumerate(zip(terms, committed, strict=False)) if one != other), 0
        )
        same = same or min(len(terms), len(committed))
        past.disks[name] = Disk(_log_of(terms), term, vote, commit_index=past.random.randint(3, same))


def _committed(logs: list[tuple[int, ...]], newest: tuple[int, ...]) -> tuple[int, ...]:
    """The committed prefix: the part of the newest leader's log that a majority holds. Entries that conflict with that
    log were never committed, however many nodes hold them.
    """
    sizes = [
        size
        for size in range(1, len(newest) + 1)
        if sum(other[:size] == newest[:size] for other in logs) > len(logs) // 2
    ]
    return newest[: max(sizes)]


def _may_vote(terms: tuple[int, ...], candidate: tuple[int, ...], term: int) -> bool:
    """Whether a node with log ``terms`` could have voted in ``term`` for a candidate with log ``candidate``."""
    before = tuple(each for each in terms if each < term)
    return (max(before), len(before)) <= (max(candidate), len(candidate))


for _letter in "abcdef":
    initial_state(f"figure-7{_letter}")(partial(_figure_7, letter=_letter))


@initial_state("no-op-uncommitted")
def no_op_uncommitted(past: Past) -> None:
    """A leader was elected, and only its own disk has its no-op."""
    first, *others = past.names
    log = Log().extended(1, 4)
    ahead = log.extended(2, 0)
    past.lead(2, first)
    past.disks[first] = Disk(ahead, 2, first, commit_index=4)
    for name in others:
        past.disks[name] = Disk(log, 2, first, commit_index=past.random.randint(0, 5))


@initial_state("figure-8")
def figure_8(past: Past) -> None:
    """Figure 8 (c) of the Raft paper: a majority holds an entry of an old term, but the next leader may still overwrite
    it.

    The first node led term 2, and wrote an entry only to its own log. The last node did likewise in term 3. The first
    node then led term 4, and sent its entry of term 2 to a majority.
    """
    *majority, last = past.names
    log = Log().extended(1, 0)
    old, new = log.extended(2, 0), log.extended(3, 0)
    leader = majority[0]
    past.lead(4, leader)
    holders = majority[: len(past.names) // 2 + 1]
    for name in past.names:
        if name == last:
            past.disks[name] = Disk(new, 3, last, commit_index=1)
        elif name in holders:
            past.disks[name] = Disk(old, 4, leader, commit_index=1)
        else:
            past.disks[name] = Disk(log, 4, leader, commit_index=1)


@initial_state("high-term-isolated")
def high_term_isolated(past: Past) -> None:
    """A node was isolated without pre-vote, so it has a very high term and an old log."""
    *others, alone = past.names
    log = Log().extended(1, 3)
    ahead = log.extended(2, 5)
    for name in others:
        past.disks[name] = Disk(ahead, 2, others[0], commit_index=ahead.last_index)
    past.disks[alone] = Disk(log, 40 + past.random.randint(0, 50), alone, commit_index=2)


@initial_state("vote-newer-than-log")
def vote_newer_than_log(past: Past) -> None:
    """A split vote: all nodes have voted in a term that has no entries."""
    log = Log().extended(1, 6)
    for place, name in enumerate(past.names):
        # Nodes vote for the first node or for themselves, so nobody has a majority.
        voted_for = past.names[0] if place < len(past.names) // 2 else name
        past.disks[name] = Disk(log.up_to(5 + place % 2 * 2), 5, voted_for, commit_index=5)


@initial_state("long-old-suffix")
def long_old_suffix(past: Past) -> None:
    """A deposed leader has many uncommitted entries. The other nodes have committed fewer entries of a newer term."""
    *others, alone = past.names
    log = Log().extended(1, 2)
    long = log.extended(1, past.random.randint(5, 12))
    short = log.extended(2, past.random.randint(1, 3))
    past.lead(1, alone)
    past.lead(2, others[0])
    past.disks[alone] = Disk(long, 1, alone, commit_index=3)
    for name in others:
        past.disks[name] = Disk(short, 2, others[0], commit_index=short.last_index)
