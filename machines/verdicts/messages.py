"""What the nodes tell each other about their machines. The core and the transport see only the fields' types.

The previous release reads these messages, so the order of the encoded fields must not change.
"""

from typing import Any, NamedTuple

from ...raft.core.messages import MachineMessage
from ..applying.marks import Marks


class Failure(NamedTuple):
    """The entry at which a node's machine has stopped. ``Failure()`` stands for none."""

    entry: int = 0
    version: int = 0
    """If the entry is a migration, the version to which it was to lead."""
    error: str = ""
    """What ``apply`` has raised. It is empty if the node's ``skip_entries`` lists the entry."""
    abandons: bool = False
    """Whether the node lets the cluster abandon the entry. With ``on_error="stop"`` it does not."""


class Report(NamedTuple):
    """What has become of the entries on one node. The node sends it to the leader after each batch and each heartbeat.

    Each report replaces the previous one, so a lost report does no harm.
    """

    after: int
    """``marks`` begins after this index, because the leader has settled the earlier entries."""
    applied: int
    """The node has handed out the results up to this index. A new leader therefore settles those as they are."""
    staged: int
    """The machine has executed the entries up to this index. Those after ``applied`` still wait for a verdict."""
    marks: Marks
    """The node's votes: the mark of each proposal and scan up to ``staged``."""
    read_index: int
    """The node knows the verdicts in the log up to this index. A vote is void if it counts on an entry that a later
    verdict abandons."""
    able: bool = True
    """Whether the node will stage more entries. If it will not, the leader does not wait for its votes."""
    build: str = ""
    """The hash of the node's program. Results are compared only between nodes of the same build."""
    copied_at: int = 0
    """The index at which the node last took a copy. That copy is unconfirmed until a later scan has compared it."""
    failure: Failure = Failure()
    """The node's vote on the entry after ``staged``, if it could not execute that entry."""
    differs_at: int = 0
    """If the node has given way and still has its own state, the index at which that state was found to differ."""
    difference: str = ""
    """That difference, described for the operator."""
    is_verified: bool = False
    """Whether the node has verified its checksums while its oldest vote was waiting for a verdict."""
    is_watched: bool = False
    """Whether the node's program reads its state. Such a follower is never made a spare one."""
    is_provisional: bool = False
    """Whether the node has applied entries without a verdict, in order to give a copy. Their results are withheld."""
    has_led: bool = False
    """With ``is_verified``, whether this node was the leader that appended the entry of its oldest waiting vote."""
    is_edited: bool = False
    """Whether another program may have written to the node's file since the last scan began. Checksums miss that, so
    the leader begins another scan, and the node loses any tie meanwhile."""
    is_full: bool = False
    """Whether the disk of the node's ``Log`` has no room for more records."""


class Outcomes(NamedTuple):
    """The leader's announcement that it has settled the entries after ``after``, up to ``through``."""

    after: int
    known_after: int
    """``marks`` says nothing about the entries up to this one, because no voter still had their marks."""
    through: int
    marks: Marks
    build: str
    """The program that has computed the marks."""
    firm: bool
    """Whether a majority has these outcomes without unconfirmed copies. If not, a losing node reports ``overruled``."""
    read_index: int
    """The verdicts on which this rests are in the log up to this index."""
    spare: frozenset[str] = frozenset()
    """The followers without which the leader expects to settle the next entries."""


END_PAUSE = Outcomes(0, 0, 0, {}, "", True, 0)
"""An announcement without entries tells a node that has given way to take its copy now."""


def encoded(message: Report | Outcomes) -> MachineMessage:
    if isinstance(message, Outcomes):
        return MachineMessage(False, message)
    # The previous release takes the marks for votes only if the seventh field is true.
    room = "full" if message.is_full else ""
    votes = (*message[:5], not message.is_provisional, True, message.able, message.build, room, message.copied_at)
    return MachineMessage(True, (*votes, *message.failure, *message[9:13], *message[14:16]))


def report_in(fields: tuple[Any, ...]) -> Report:
    after, applied, staged, marks, read_index, is_final, _, able, build, room, copied_at = fields[:11]
    first = after, applied, staged, marks, read_index, able, build, copied_at
    return Report._make((*first, Failure(*fields[11:15]), *fields[15:19], not is_final, *fields[19:21], bool(room)))
