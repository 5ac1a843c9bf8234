"""Compares what the log and a source remember of each other. Everything here is pure.

Terms and indexes prove nothing, because a log that has forgotten can reach any of them again. So the two sides exchange
*stamps*, whose serials rise, and which a log issues only after a comparison has allowed it:

1. The log commits some rows' commands, and then records a new serial as ``issued``.
2. The source stores that stamp, in the transaction that deletes the rows.
3. The log records the serial as ``confirmed``.

Each step begins when the one before it is durable. Whatever crashes, ``confirmed <= stored <= issued`` therefore holds,
unless one side has gone back in time.
"""

from __future__ import annotations

from functools import partial
from typing import NamedTuple

from ....base.errors import WrongCluster
from ....base.values import suggested
from ....raft.node.apply.counterparts import Counterpart, Disagreement, Loss
from ..table import Owner, SourceState, Stamp

DEV_CLUSTER = "dev"
"""The cluster id of every node that ``fencepost dev`` founds."""
_FIRST_DEV_INCARNATION = 10**9
"""Its incarnations are times. That tells it from a cluster to which an operator has given the same id."""
DISPOSABLE = "fencepost-disposable"
"""The ids of test clusters begin with this. Tests empty their databases at any time, so nothing is compared."""
_RIGHT_DATA = "start the nodes on their latest data directories, which loses nothing"


class Log(NamedTuple):
    """The log's side of a comparison."""

    owner: Owner
    """The highest token that the log has issued."""
    record: Counterpart = Counterpart()
    index: int = 0  # type: ignore[assignment]  # shadows tuple.index
    unfinished: int = 0
    """The commands that it inherited unfinished, and that a newer copy may therefore have executed or cancelled."""
    recovered: int = 0
    """How many of the source's kept rows it has read again."""


def compare(name: str, source: SourceState, log: Log) -> Disagreement | None:
    """What one side has forgotten, if anything. Raises :class:`WrongCluster` for the table of another cluster."""
    owner, stamp, record = source.owner, source.stamp or Stamp(), log.record
    if owner and owner.cluster not in ("", log.owner.cluster):
        raise _wrong_cluster(name, owner, stamp)
    if log.owner.cluster.startswith(DISPOSABLE) or _is_new_dev(source, log):
        return None
    found = partial(Disagreement, incarnation=log.owner.incarnation, index=log.index)
    accept, known = suggested("cluster accept", name), stamp.history == record.history
    ahead = bool(stamp.history) and (not known or stamp.serial > record.issued)
    missing = max(stamp.taken - (record.taken if known else 0) - log.recovered, 0)
    if ahead and follows_restore(source, log):
        message = f"the restored log lacks {missing} rows or cancellations taken from source {name!r} since the backup"
        remedy = f"enqueue them again under their original ids, recurring work included, and then run:  {accept}"
        evidence = f"stamp {stamp.serial}"
        return found(loss=Loss.RESTORE, message=message, remedy=remedy, evidence=evidence) if missing else None
    if ahead:
        other = "a newer copy of this log" if known else "another log"
        return found(
            loss=Loss.LOG,
            message=f"source {name!r} was used since with {other}, which had {stamp.unfinished} unfinished commands; "
            f"this log lacks {missing} of its rows or cancellations, and could repeat {log.unfinished} commands",
            remedy=_log_remedy(name, max(stamp.incarnation, log.owner.incarnation), is_copy=known),
            evidence=f"stamp {stamp.serial}",
            halts=bool(stamp.unfinished or log.unfinished),
        )
    # Beside a stamp that agrees, a higher term is the trace of a log that claimed the table and then took nothing.
    if owner and is_overtaken(source, log.owner) and (not stamp.history or owner.incarnation > log.owner.incarnation):
        return foreign_token(f"source {name!r}", name, f"{owner.incarnation}.{owner.term}", owner.incarnation, log)
    if stamp.serial < record.confirmed and stamp.taken != record.taken:
        return found(
            loss=Loss.DATABASE,
            message=f"the database of source {name!r} was restored or replaced: it has forgotten "
            f"{max(record.taken - stamp.taken, 1)} rows that the cluster took, and may give out their ids again",
            remedy="put the latest database back, which loses nothing; or else move its sequences past the lost "
            f"values, give each refused row a new operation_id or delete it, and run:  {accept}",
            evidence=f"stamp {stamp.serial} before {record.confirmed}",
        )
    return None


def foreign_token(subject: str, name: str, token: str, incarnation: int, log: Log) -> Disagreement:
    """A fence holds a token that this log has never issued. Elections would soon pass it, so the finding lasts."""
    return Disagreement(
        loss=Loss.LOG,
        message=f"{subject} was used since with another log or a newer copy of this one, whose token is {token}"
        + (f"; this log could repeat {log.unfinished} commands" if log.unfinished else ""),
        remedy=_log_remedy(name, incarnation, is_copy=bool(log.unfinished)),
        evidence=f"token {token}",
        incarnation=log.owner.incarnation,
        index=log.index,
        halts=bool(log.unfinished),
        lasting=True,
    )


def is_overtaken(source: SourceState, owner: Owner) -> bool:
    return source.owner is not None and source.owner.cluster == owner.cluster and source.owner > owner


def follows_restore(source: SourceState, log: Log) -> bool:
    """Whether the log was restored or recovered since it last served this source."""
    if not source.owner or not source.stamp:
        return False
    # A table that an operator has released names no cluster, but its stamp still shows whose it was.
    released = not source.owner.cluster and source.stamp.history == log.record.history != ""
    if source.owner.cluster != log.owner.cluster and not released:
        return False
    restored = max(source.stamp.incarnation, log.record.incarnation, 1) < log.owner.incarnation
    return restored and not is_overtaken(source, log.owner) and not _is_new_dev(source, log)


def _is_new_dev(source: SourceState, log: Log) -> bool:
    """Each new directory of ``fencepost dev`` has a higher incarnation, and is meant to forget the earlier ones."""
    is_dev = log.owner.cluster == DEV_CLUSTER and log.owner.incarnation >= _FIRST_DEV_INCARNATION
    return is_dev and not log.record.history and not is_overtaken(source, log.owner)


def _log_remedy(name: str, incarnation: int, *, is_copy: bool) -> str:
    option = f"--incarnation {incarnation + 1}"
    way = f"use fencepost snapshot restore with {option}"
    if is_copy:  # Each recovered node becomes a cluster of its own.
        way = f"stop the nodes, run fencepost cluster recover --unsafe {option} on only one of them, and add the rest"
    accept = suggested("cluster accept", name)
    return f"{_RIGHT_DATA}; if those are gone, {way}; or give up what is missing:  {accept}"


def _wrong_cluster(name: str, owner: Owner, stamp: Stamp) -> WrongCluster:
    first = "use the data directory that has that cluster's commands, or restore a backup of it"
    if owner.cluster == DEV_CLUSTER:
        first = "run fencepost dev once with an empty --data-dir, and then use that directory for both"
    counted, release = "", "DELETE FROM fencepost_source, start the node, and run"
    if stamp.history and owner.cluster != DEV_CLUSTER:
        counted = f"; that cluster had {stamp.unfinished} unfinished commands"
        release = "UPDATE fencepost_source SET cluster = '', start the node, and run fencepost cluster accept, and"
    return WrongCluster(
        f"source {name!r} belongs to cluster {owner.cluster!r}, and this node does not{counted}",
        next_step=f"{first}; or, to abandon that cluster, execute {release} "
        "fencepost resource release for each resource that reports WRONG_CLUSTER",
    )
