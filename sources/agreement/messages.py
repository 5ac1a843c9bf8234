"""Turns the facts that ``step`` yields into sentences. The tests follow each remedy here to a cluster that works."""

import shlex
from collections.abc import Iterator
from dataclasses import dataclass
from itertools import islice
from pathlib import Path

from ...api.losses import DisagreementStatus
from ...base.holds import RELEASE, release_without
from ...base.values import suggested
from ...outbox.dispatch.sources import MOMENTARY
from ...outbox.row_errors import ROW_WAS_LOST
from ...outbox.state.delivery_ids import delivered
from ...outbox.state.loss_table import LossStatus, Lost
from ...outbox.state.related_ids import successor_of
from ...outbox.status import Cause
from ...raft.node.apply.counterparts import Disagreement, Loss, Other
from .cluster_ids import DEV_CLUSTER
from .events import LogState, Refuse, Why
from .step import is_behind, is_overtaken, needs_new_incarnation

_LOSSES_EXAMINED = 1000
_THEN_RELEASE = f"once it runs, repeat your recent cancellations, and end its hold:  {RELEASE}"
_TAKE = "--take-new-rows"
_NEW_ID = "give this row a new id, or delete it if it is the same work and that command's effect exists or is to come"
_ENQUEUE_AGAIN = (
    "the cluster cannot name what is missing, so look in your application's tables for work that is not done, "
    "recurring work included; "
    "if you chose or stored its id, enqueue it again under that id, but check a naked resource first; "
    "otherwise enqueue it only if it has not taken effect, and is not unfinished in:  fencepost command list; "
    "repeat your recent cancellations, except of work that has taken effect, which would be reported as cancelled"
)


def _counted(number: int, noun: str) -> str:
    return f"{number:,} {noun}{'s' * (number != 1)}"


@dataclass(frozen=True)
class Messages:
    log: LogState
    data_dir: Path
    node: str = ""
    """This node's id, if the cluster has other voters."""

    def disagreements(self) -> Iterator[DisagreementStatus]:
        """The recorded disagreements, and one for each other source that has lost rows or cancellations."""
        losing = {name for lost, name, _ in self.log.losses.open if lost is not Lost.EFFECT}
        for key, found in self.log.disagreements():
            subject, _, name = key.partition(" ")
            if found.loss is Loss.DATABASE:
                losing.discard(name)
            yield DisagreementStatus(subject, name, *self.disagreement(key, found), found.halts)
        for name in sorted(losing):
            yield DisagreementStatus("source", name, *self._older_database(name, None), False)

    def lost_effects(self) -> dict[str, Cause]:
        counts = self.log.losses.open
        return {
            name: Cause(
                f"the database of resource {name!r} has gone back in time, and has lost the effects of "
                f"{_counted(counts[lost, name, False] + counts[lost, name, True], 'command')} that had succeeded",
                f"list them:  {suggested('cluster losses', name)}; {self._repair(name)}",
            )
            for lost, name, _ in sorted(counts)
            if lost is Lost.EFFECT
        }

    def _repair(self, name: str) -> str:
        """A redo would give a projection its lost records after newer ones, and lack those that are forgotten."""
        redo, accept = suggested("cluster redo", name), suggested("cluster accept", name)
        newest = islice(reversed(self.log.losses.by_id[Lost.EFFECT].values()), _LOSSES_EXAMINED)
        found = (delivered(each.operation_id) for each in newest if (each.name, each.status) == (name, LossStatus.OPEN))
        if not (deliveries := sorted({each.delivery for each in found if each})):
            return f"execute them again:  {redo}; give up any that are left:  {accept}"
        rebuilds = "".join(f"then:  {suggested('delivery rebuild', each)}; " for each in deliveries)
        return (
            f"to make the projection anew:  {suggested('resource pause', name)}; {rebuilds}"
            f"empty the projection, and then:  {suggested('resource resume', name)}; settle the losses:  {accept}; "
            f"for other commands, or for records whose order does not matter, use instead:  {redo}"
        )

    def refusal(self, refuse: Refuse) -> Cause:
        name, operation = refuse.key.partition(" ")[2], f"operation id {refuse.operation_id!r}"
        match refuse.why:
            case Why.DISAGREEMENT:
                assert refuse.disagreement is not None
                return self.disagreement(refuse.key, refuse.disagreement)
            case Why.OTHER_CLUSTER:
                return _other_cluster(name, refuse)
            case Why.KEPT_DIRECTORY:
                return Cause(
                    f"source {name!r} belongs to a node with a data directory, and dev would lose its rows",
                    "stop that node and pass its directory as --data-dir, or use another database; to abandon its "
                    "commands, execute DELETE FROM fencepost_source",
                )
            case Why.COMPARING:
                return MOMENTARY
            case Why.KEPT_ROWS_UNREAD:
                return Cause(
                    f"the restored cluster has yet to read the rows that source {name!r} has kept",
                    "make the source available, or remove its keep_rows to go on without them; see:  fencepost status",
                )
            case Why.CANCELLATIONS_UNREAD:
                return Cause(
                    f"the released cluster has yet to read the cancellations of source {name!r}",
                    f"make the source available, or go on without them:  {release_without([name])}",
                )
            case Why.ROW_LOST:
                return Cause(f"source {name!r} has lost the transaction that it comes from", _choice(name))
            case Why.ID_OF_LOST_ROW:
                return Cause(f"{operation} {ROW_WAS_LOST}", self._new_row_remedy(name, refuse.operation_id))
            case Why.ID_MAY_BE_REUSED:
                return Cause(
                    f"{operation} was used before the database was restored",
                    _NEW_ID,
                )
            case Why.SERVER_UNCOMPARED:
                return Cause(
                    f"its commands wait until source {name!r} is compared on the server that now has their database",
                    "make that source available, also to a new connection, or remove it",
                )
            case Why.SERVERS_DIFFER:
                return Cause(
                    f"its commands wait, because it reaches another server than source {name!r}, whose database it had",
                    "point both to the primary, and restart a process or pooler that keeps its old connections",
                )
            case Why.EFFECT_LOST:
                return Cause(
                    f"{operation} has succeeded, but resource {name!r} has lost its effect",
                    f"leave this row, and run:  {suggested('cluster redo', name)}",
                )

    def _new_row_remedy(self, source: str, operation_id: str) -> str:
        if not successor_of(operation_id):
            return _NEW_ID
        if self.log.losses.status(Lost.ROW, operation_id) is LossStatus.OPEN:
            return f"leave this row, repair the losses of source {source!r}, and accept them with {_TAKE}"
        take = suggested("cluster accept", source, _TAKE)
        return f"delete this row if it asks for the same work; to run such rows as new work:  {take}"

    def held_ledger(self, resource: str, refuse: Refuse) -> Cause:
        message, remedy = self.refusal(refuse)
        if refuse.why is Why.SERVERS_DIFFER:
            remedy += f"; if they are apart on purpose, run:  {suggested('cluster accept', resource, '--apart')}"
        return Cause(message, remedy)

    def refused_start(self, refuse: Refuse) -> Cause:
        if (found := refuse.disagreement) is None:
            return self.refusal(refuse)
        other, stamp = "a newer copy of this data directory", refuse.source.stamp
        first = "use that directory if you have it, unless it is an old copy that ran by mistake"
        if found.seen_incarnation > self.log.owner.incarnation:
            first = "use that directory if it has replaced this one"
            other = "another data directory, such as a restored copy, or by fencepost dev without one"
        counted = f", which had {_counted(stamp.unfinished, 'unfinished command')}" if stamp.history else ""
        return Cause(
            f"source {refuse.key.partition(' ')[2]!r} was used since with {other}{counted}",
            f"{first}; to go on with this one, which then waits for cluster release:  {self._recover(found)}",
        )

    def disagreement(self, key: str, found: Disagreement) -> Cause:
        """The message and the remedy. A record of feature level 5 has no facts, so its stored message is used."""
        subject, _, name = key.partition(" ")
        if found.loss is Loss.DATABASE:
            return self._older_database(name, found)
        accept = suggested("cluster accept", name)
        if is_behind(self.log, found):
            remedy = self._way_out(key, found, accept)
        else:
            remedy = f"{_ENQUEUE_AGAIN}; then run:  {accept}"
        return Cause(found.message or _older_log(f"{subject} {name!r}", found), remedy)

    def _way_out(self, key: str, found: Disagreement, accept: str) -> str:
        if is_overtaken(self.log, key, found) and not needs_new_incarnation(self.log, key, found):
            return f"the resource is no longer defined, so run:  {accept}"
        way = f"stop the node or its application, and start it again after:  {self._recover(found)}"
        first = "start the node on its latest data directory; if that is gone, or if this is the latest"
        if self.node:
            way = f"stop the nodes, and run only on {self.node}:  {self._recover(found)}"
            way += "; then start that node, and add the others with empty directories"
            first = "start the nodes on their latest data directories; if those are gone, or if these are the latest"
        way += f"; {_THEN_RELEASE}"
        if found.seen_incarnation > self.log.owner.incarnation:
            first = "if the restored copy has replaced this cluster, stop this cluster; otherwise stop the copy"
        elif found.other is Other.LOG:
            first += ", restore a backup into new directories with snapshot restore --incarnation "
            first += f"{self._next_incarnation(found)}, and release them as below; without a backup"
        if needs_new_incarnation(self.log, key, found):
            return f"{first}, {way}; cluster accept would not be enough, and is refused"
        return f"{first}, {way}; or give up what is missing, and risk repeats:  {accept}"

    def begin_anew(self, incarnation: int) -> str:
        """The remedy for a held cluster whose incarnation has been used before."""
        way = f"stop the node or its application, and start it again after:  {self._recover_as(incarnation)}"
        if self.node:
            way = f"stop the nodes, and repeat the restore or recovery with --incarnation {incarnation}"
        return f"{way}; {_THEN_RELEASE}"

    def _next_incarnation(self, found: Disagreement) -> int:
        seen = (each.seen_incarnation for _, each in self.log.disagreements())
        return max(self.log.owner.incarnation, found.seen_incarnation, *seen) + 1

    def _recover(self, found: Disagreement) -> str:
        return self._recover_as(self._next_incarnation(found))

    def _recover_as(self, incarnation: int) -> str:
        directory = shlex.quote(str(self.data_dir))
        return f"fencepost cluster recover --unsafe --data-dir {directory} --incarnation {incarnation}"

    def _older_database(self, name: str, found: Disagreement | None) -> Cause:
        counts = self.log.losses.open
        rows, follow_ups = counts[Lost.ROW, name, False], counts[Lost.ROW, name, True]
        cancellations = counts[Lost.CANCELLATION, name, False] + counts[Lost.CANCELLATION, name, True]
        followed = f" (with {_counted(follow_ups, 'follow-up')})" if follow_ups else ""
        lost = [f"the rows of {_counted(rows, 'command')}{followed}"] * bool(rows or follow_ups)
        lost += [_counted(cancellations, "cancellation")] * bool(cancellations)
        message = f"the database of source {name!r} has gone back in time, and has lost {' and '.join(lost)}"
        if found:
            message = found.message or (
                f"the database of source {name!r} was restored or replaced: it has forgotten {found.missing} rows "
                "that the cluster took, and may give out their ids again"
            )
            message += f"; the cluster can name {' and '.join(lost)}" if lost else ""
        steps = ["if the nodes reach the wrong database, give them the latest database"]
        if found and found.emptied:
            directories = "all data directories" if self.node else f"the data directory {self.data_dir}"
            steps.append(
                f"if you have reset the database on purpose, stop, and delete it again together with {directories}"
            )
        steps.append("otherwise move its sequences past the lost values")
        if lost:
            steps += [f"execute lost effects again:  {suggested('cluster redo', each)}" for each in self.lost_effects()]
            steps.append("list what is lost:  fencepost cluster losses --details")
        if cancellations:
            steps.append("the cancelled commands stay cancelled, so enqueue those that you need under new ids")
        if rows or follow_ups:
            steps.append(_choice(name))
        else:
            steps.append(f"then run:  {suggested('cluster accept', name)}")
        return Cause(message, "; ".join(steps))


def _choice(name: str) -> str:
    cancel, run = suggested("cluster accept", name, f"--cancel {_TAKE}"), suggested("cluster accept", name, _TAKE)
    return f"cancel the unfinished commands:  {cancel}; or run them:  {run}"


def _older_log(subject: str, found: Disagreement) -> str:
    restored = "a restored copy of this cluster" if found.seen_incarnation > found.incarnation else ""
    match found.other:
        case None:
            return f"the restored log lacks {found.missing} rows or cancellations taken from {subject} since the backup"
        case Other.CLUSTER:
            return f"{subject} was handed over by a cluster that had {_counted(found.unfinished, 'unfinished command')}"
        case Other.UNKNOWN:
            other, token = restored or "another log or a newer copy of this one", found.evidence.removeprefix("token ")
            repeats = f"; this log could repeat {found.repeatable} commands" if found.repeatable else ""
            return f"{subject} was used since with {other}, whose token is {token}{repeats}"
    other = restored or ("a newer copy of this log" if found.other is Other.COPY else "another log")
    return (
        f"{subject} was used since with {other}, which had {_counted(found.unfinished, 'unfinished command')}; "
        f"this log lacks {found.missing} of its rows or cancellations, and could repeat {found.repeatable} commands"
    )


def _other_cluster(name: str, refuse: Refuse) -> Cause:
    assert refuse.source.owner is not None
    cluster, stamp = refuse.source.owner.cluster, refuse.source.stamp
    first = "use the data directory that has that cluster's commands, or restore a backup of it"
    if cluster == DEV_CLUSTER:
        first = "run fencepost dev once with an empty --data-dir, and then use that directory for both"
    counted, release = "", "DELETE FROM fencepost_source, start the node, and run"
    if stamp.history and cluster != DEV_CLUSTER:
        counted = f"; that cluster had {_counted(stamp.unfinished, 'unfinished command')}"
        release = "UPDATE fencepost_source SET cluster = '', start the node, and run fencepost cluster accept, and"
    return Cause(
        f"source {name!r} belongs to cluster {cluster!r}, and this node does not{counted}",
        f"{first}; or, to abandon that cluster, execute {release} "
        "fencepost resource release for each resource that reports WRONG_CLUSTER",
    )
