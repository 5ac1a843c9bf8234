"""Keeps a restore from repeating follow-ups in backups below feature level 8, where it changes their ids.

A follow-up with a positional id (see ``outbox/state/follow_up_ids.py``) gets a new one when its command ends again, so
its resource cannot recognise the repeat. With ``keep_rows``, four measures make up for that:

- Even the follow-up of a success starts only once a source has stored the ending that names it.
- :class:`RenamedFollowUps` gives the new follow-up the ending of the old one, its *predecessor*.
- A predecessor without a kept ending may have succeeded in the last moment. :func:`note_predecessors` writes its id
  into the log, and :class:`Predecessors` looks that up in the ledger, after the claim and before the activation.
- :func:`held_for_copy` holds the follow-ups that a restored copy of the cluster would repeat.

A follow-up with a stable id needs none of this, unless a kept ending names another id for it. That happens if the level
was raised after the backup, or if a kept row enters the restored log in a later round (see ``outbox/state/rounds.py``).
"""

from collections.abc import Collection, Mapping

from msgspec.structs import replace

from ..base.token import FIRST_INCARNATION, FencingToken
from ..outbox.capabilities import Success, capabilities
from ..outbox.dispatch.calls.batch import attempt_of, checked_answer, in_parts
from ..outbox.dispatch.calls.timeouts import ANSWER_TIMEOUT_S, bounded
from ..outbox.resource import Attempt, QueryStatus, Resource, is_queryable
from ..outbox.state.causes import Cause, subjects
from ..outbox.state.codec import OMITTED_RESULT, Dispatch, DispatchRow, OutboxEntry, Outcome, OutcomeRow
from ..outbox.state.command_state import CommandState
from ..outbox.state.follow_up_ids import incarnation_of, is_stable_id
from ..outbox.state.follow_ups import origin_of
from ..outbox.state.on_end import MACHINE, is_follow_up_id
from ..outbox.state.phrases import RENAMED
from ..outbox.state.record import CommandRecord
from ..outbox.state.runs import run_index
from ..outbox.state.state import OutboxState
from ..outbox.state.transitions import AttemptVerdict
from .agreement.events import LogState, Refuse, Why, source_key
from .agreement.step import is_behind
from .ending_rows import KeptEnding, superseded_follow_up, unfinished_follow_up

PAGE = 256


def may_be_renamed(machine: OutboxState) -> bool:
    """Whether a restore may give this log's new follow-ups other ids.

    That is so for one retention period after the level was raised from below 8, because a backup from before then may
    be restored.
    """
    return machine.stable_ids_ns > 0 and machine.forgotten_ids.last_ns <= machine.stable_ids_ns


class RenamedFollowUps:
    """Finds the endings of the follow-ups that a restore renames. ``latest`` has the latest kept ending of each id."""

    def __init__(self, machine: OutboxState, latest: Mapping[str, KeptEnding]) -> None:
        self._machine, self._latest = machine, latest
        self._earlier_ids: dict[str, str] = {}
        """The ids that follow-ups had before an earlier restore, which may not have stored all endings again."""

    def note(self, older: KeptEnding, newer: KeptEnding) -> None:
        """Given two kept endings of one command, remember the old id if a restore has renamed its follow-up."""
        if older.follow_up and newer.follow_up and older.follow_up != newer.follow_up:
            is_same = (older.state, older.reported) == (newer.state, newer.reported)
            if is_same and older.incarnation < newer.incarnation:
                self._earlier_ids[newer.follow_up] = older.follow_up

    def ending_for(
        self,
        command: CommandRecord,
        reported: CommandState,
        origin: CommandRecord | None,
        ending: KeptEnding,
        name: str,
    ) -> KeptEnding | None:
        """The latest state of a follow-up's predecessor. Its ``id`` lists the ids that the follow-up has had.

        ``ending`` is the kept ending of the command ``origin``, and ``name`` is the follow-up of that ending.
        """
        is_new = bool(name) and name not in self._machine.commands
        if command.operation_id in self._latest or incarnation_of(self._machine, command) <= ending.incarnation:
            return self._of_copy(command, reported, origin, ending, name) if origin and is_new else None
        if is_new and reported is ending.reported:
            names = [name]
            # Stop at an id that is already listed, because restores that alternate between two logs make a cycle.
            while names[-1] not in self._latest and self._earlier_ids.get(names[-1], name) not in names:
                names.append(self._earlier_ids[names[-1]])
            return replace(self._latest.get(names[-1]) or unfinished_follow_up(ending), id=" ".join(names))
        return superseded_follow_up(ending, origin)

    def _of_copy(
        self, command: CommandRecord, reported: CommandState, origin: CommandRecord, ending: KeptEnding, name: str
    ) -> KeptEnding | None:
        """The ending for a follow-up that this log had before a restored copy gave its command the follow-up ``name``.

        The copy may have had both follow-ups, with ``name`` reporting a later ending. It would then have finished this
        one first. So only a success of ``name`` counts, and only for a follow-up that has not failed.
        """
        own, theirs = self._latest.get(command.operation_id), self._latest.get(name)
        is_later = ending.incarnation > (own.incarnation if own else incarnation_of(self._machine, command))
        is_own_past = any(number == ending.incarnation for _, number in self._machine.incarnations)
        is_id_reused = origin.index > command.index
        if not is_later or is_own_past or is_id_reused or command.state in (CommandState.DEAD, CommandState.FAILED):
            return None
        delivered = theirs if theirs and theirs.state is CommandState.SUCCEEDED else None
        if reported is ending.reported:
            return delivered or (None if own else replace(unfinished_follow_up(ending), id=name))
        return superseded_follow_up(ending, origin) if delivered and not own else None


def _predecessors(command: CommandRecord) -> list[str]:
    start = run_index(command)
    rows = (row for row in command.rows if row.index > start)
    return [*dict.fromkeys(name for row in rows for name in subjects(row.causes, Cause.RENAMED))]


def note_predecessors(command: CommandRecord, ids: list[str], token: FencingToken) -> list[OutboxEntry]:
    """The entries that write these ids into the follow-up's history, by means of an attempt that is never executed."""
    named = _predecessors(command)
    if not (more := [each for each in ids if each not in (command.operation_id, *named)]):
        return []
    attempt = DispatchRow(command.index, command.attempt + 1)
    causes = tuple((Cause.RENAMED, each) for each in more)
    row = OutcomeRow(*attempt, AttemptVerdict.NOT_ATTEMPTED, b"", RENAMED + " ".join([*named, *more]), 0, causes)
    return [Dispatch(command.resource, token, [attempt]), Outcome(command.resource, token, [row])]


class Predecessors:
    """Looks in a newly claimed resource's ledger for the old ids of follow-ups. ``look_up`` runs on its loop."""

    def __init__(self, state: OutboxState, resource: Resource, token: FencingToken) -> None:
        self._resource = resource
        waiting = state.pending.get(resource.name, {}) if token.incarnation > FIRST_INCARNATION else {}
        self._asked = [
            (each.index, attempt_of(each, each.attempt)._replace(operation_id=name))
            for each in (waiting.values() if state.incarnations else ())
            if each.attempt and is_follow_up_id(each.operation_id)
            for name in _predecessors(each)
        ]

    async def look_up(self) -> list[Outcome]:
        """The successes of the follow-ups whose predecessors were applied. No ledger has them under their new ids."""
        resource, applied = capabilities(self._resource), list[OutcomeRow]()
        for first in range(0, len(self._asked) if resource._has_ledger else 0, PAGE):
            page = self._asked[first : first + PAGE]
            successes = [Success(attempt.operation_id, attempt.lane, 0, 0) for _, attempt in page]
            async with bounded(ANSWER_TIMEOUT_S, f"the ledger of resource {self._resource.name!r}"):
                answers = await resource._look_up_successes(successes)
            for (index, attempt), found in zip(page, answers, strict=True):
                if found is QueryStatus.APPLIED:
                    result = await self._result_of(attempt)
                    applied.append(OutcomeRow(index, attempt.number, AttemptVerdict.SUCCEEDED, result, "", 0))
        return [Outcome(self._resource.name, FencingToken(0, 0), rows) for rows in in_parts(applied) if rows]

    async def _result_of(self, attempt: Attempt) -> bytes:
        """The stored result, or ``OMITTED_RESULT`` if the payload differs, as it does for a follow-up's follow-up."""
        if not is_queryable(resource := self._resource):
            return OMITTED_RESULT
        async with bounded(ANSWER_TIMEOUT_S, f"resource {resource.name!r} to a query"):
            answer = checked_answer(resource.name, await resource.query(attempt))
        return answer.result if answer.found is QueryStatus.APPLIED else OMITTED_RESULT


def held_for_copy(
    machine: OutboxState, log: LogState, command: CommandRecord, keeping: Collection[str]
) -> Refuse | None:
    """The reason to hold a follow-up that a restored copy would repeat under another id.

    Once the copy has claimed a source, this log can store no ending there. The copy therefore ends the command again.
    """
    if not keeping or is_stable_id(command.operation_id) or command.resource == MACHINE:
        return None
    if not (name := origin_of(command)):
        return None
    origin_index = origin.index if (origin := machine.commands.get(name)) else 0
    for key, found in log.disagreements():
        is_claimed = is_behind(log, found) and found.seen_incarnation > log.owner.incarnation
        if is_claimed and origin_index <= found.index and key in map(source_key, keeping):
            return Refuse(Why.DISAGREEMENT, key, found)
    return None
