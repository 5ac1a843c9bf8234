"""The log's side: reads and writes its records of sources and fences, on the node's loop.

A leader that was deposed without knowing it sees its successor's stamps and tokens, which look like evidence. But it
cannot commit an entry that it proposes after seeing them. So a disagreement counts only once it is committed.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Collection
from functools import partial
from itertools import takewhile

from msgspec.structs import replace

from ....api.handlers.levels import FeatureLevels
from ....api.losses import Accepted, AcceptLoss, DisagreementStatus
from ....api.method import serves
from ....base.errors import NotFound, NotLeader, OperationIdReused
from ....base.logs import get_logger
from ....base.replies import Reply
from ....outbox.dispatch.calls.batch import checked_fence
from ....outbox.dispatch.calls.timeouts import ASK_TIMEOUT_S, bounded
from ....outbox.dispatch.coordinator import EffectsCoordinator
from ....outbox.dispatch.proposing import CallbackSink, propose
from ....outbox.dispatch.tenure import Tenure
from ....outbox.resource import Fence
from ....outbox.state.codec import Tick, check_note
from ....outbox.state.command_state import CommandState
from ....outbox.state.machine import OutboxMachine
from ....outbox.status import Cause
from ....raft.core.entry import EntryKind
from ....raft.core.level import LevelTooLow
from ....raft.node.apply.cluster import encode_change
from ....raft.node.apply.counterparts import Counterpart, Disagreement, Forgetting, Loss, SetCounterpart, Suspects
from ....raft.node.loop import RaftLoop
from ....storage.directory.identity import DataDirectory
from ..table import Owner, Row
from .comparison import Log, foreign_token

_LOG = get_logger("fencepost.sources")

LEVEL = 5
LEVEL_POLL_S = 0.05


def source_key(name: str) -> str:
    return f"source {name}"


def _suspects(record: Counterpart) -> Suspects | None:
    for each in record.disagreements:
        if each.loss is Loss.DATABASE:
            return Suspects(each.index)
    return record.suspects


class Records:
    def __init__(
        self,
        directory: DataDirectory,
        loop: RaftLoop,
        machine: OutboxMachine,
        effects: EffectsCoordinator,
        levels: FeatureLevels,
        require_leader: Callable[[], None],
    ) -> None:
        self._directory = directory
        self._loop = loop
        self._machine = machine
        self._effects = effects
        self._levels = levels
        self._require_leader = require_leader
        self.defined: Collection[str] = ()
        """The names of this node's sources."""
        self._once_defined: set[str] = set()
        self.acceptances = 0
        self._proposed: dict[str, SetCounterpart] = {}
        """The latest entry of this node for each key. In its term, the next entry builds on it."""
        self._local: dict[str, Counterpart] = {}
        """Below feature level 5 the log can hold no records, so this process keeps what it has found."""

    def redefine(self, names: Collection[str]) -> None:
        self.defined = names
        self._once_defined.update(names)

    # -- reading ----------------------------------------------------------------------------------

    @property
    def replicated(self) -> bool:
        return self._levels.level >= LEVEL

    def level_is_rising(self) -> bool:
        """Ask for feature level 5, which a new cluster gets by itself. Returns whether it is worth waiting for."""
        try:
            self._levels.require("recording sources", LEVEL)
        except (NotLeader, LevelTooLow) as error:
            return isinstance(error, NotLeader)
        return False

    @property
    def applied(self) -> dict[str, Counterpart]:
        stored = self._loop.applier.cluster.counterparts
        return self._local | stored if self._local else stored

    def latest(self, key: str) -> Counterpart:
        """The record as it will be once this leader's entries are applied."""
        entry = self._proposed.get(key)
        record = entry.record if entry and entry.term == self._loop.raft.current_term else self.applied.get(key)
        return replace(record, disagreements=tuple(self._open(record))) if record else Counterpart()

    def _open(self, record: Counterpart) -> list[Disagreement]:
        # A restore or recovery ends a halt, since it treats all unfinished commands as possibly applied.
        current = self._directory.incarnation
        return [each for each in record.disagreements if not each.halts or each.incarnation == current]

    def disagreements(self) -> list[DisagreementStatus]:
        return [
            DisagreementStatus(key.partition(" ")[0], key.partition(" ")[2], each.message, each.remedy, each.halts)
            for key, record in self.applied.items()
            for each in self._open(record)
        ]

    def halt(self) -> Cause | None:
        """Why the cluster takes no command and dispatches nothing. This is asked in every turn of the loop."""
        for record in self.applied.values():
            for each in self._open(record) if record.disagreements else ():
                if each.halts:
                    return Cause(each.message, each.remedy)
        return None

    def refusal(self, source: str, row: Row) -> OperationIdReused | None:
        """Why a row is no repeat although the log knows its id: an older database may have given out the id again."""
        record = self.applied.get(source_key(source))
        suspects = record and _suspects(record)
        if not suspects or (suspects.last_row is not None and row.id > suspects.last_row):
            return None
        known = self._machine.commands.get(row.operation_id)
        if known and known.index <= suspects.index:
            return OperationIdReused(
                f"operation id {row.operation_id!r} was used before the database was restored; "
                "delete the row if it is that command, or else give it a new id"
            )
        return None

    def vanished(self) -> list[str]:
        """The sources that the log or this process has known, and that this node does not define."""
        known = dict.fromkeys(map(source_key, self._once_defined), Counterpart()) | self.applied
        served = (key.partition(" ") for key, record in known.items() if not record.retired)
        return sorted(name for subject, _, name in served if subject == "source" and name not in self.defined)

    def activity(self) -> tuple[int, ...]:
        """Counts that change when a command comes, is first attempted, or comes to rest. The first is of the unfinished
        commands.
        """
        machine = self._machine
        unfinished = sum(map(len, machine.pending.values())) + len(machine.follow_ups)
        states = (CommandState.COMMITTED, CommandState.IN_DOUBT, CommandState.DEAD)
        by_state = (sum(counts[state] for counts in machine.counts.values()) for state in states)
        return unfinished, len(machine.commands) + machine.forgotten, *by_state

    def log(self, tenure: Tenure, record: Counterpart, *, has_served: bool) -> Log:
        """The log's side of a comparison. A log that has never served the counterpart has nothing to repeat."""
        start, inherited = self._loop.term_start_index(), 0
        for pending in self._machine.pending.values() if has_served else ():
            newer = takewhile(lambda each: each.lane_position > start, reversed(pending.values()))
            inherited += len(pending) - sum(1 for _ in newer)
        owner = Owner(self._directory.cluster_id, *tenure.token)
        return Log(owner, record, self._loop.applier.last_applied, inherited)

    def forgetting(self, record: Counterpart, keep_ns: int) -> Forgetting:
        last, now_ns = record.forgetting or Forgetting(), self._effects.now_ns()
        return (
            last if now_ns < last.since_ns + keep_ns else Forgetting(last.next, self._machine.remembers_from(), now_ns)
        )

    def has_work_from_before(self, time_ns: int) -> bool:
        return any(next(iter(each.values())).submitted_ns < time_ns for each in self._machine.pending.values() if each)

    # -- writing ----------------------------------------------------------------------------------

    def write(
        self,
        tenure: Tenure,
        key: str,
        record: Counterpart,
        ended: Callable[[bool], None] = lambda applied: None,
        *,
        deferred: bool = False,
    ) -> None:
        """Propose a record. ``ended`` is told whether it was applied while ``tenure`` lasted."""
        before = {each.evidence for each in self.latest(key).disagreements}

        def applied() -> None:
            if not tenure.authority.revoked:
                if key not in self._loop.applier.cluster.counterparts:
                    self._local[key] = record
                for each in [each for each in record.disagreements if each.evidence not in before]:
                    _LOG.error("histories_disagree", subject=key, error=each.message, next_step=each.remedy)
            ended(not tenure.authority.revoked)

        if tenure.authority.revoked:
            ended(False)
        elif self.replicated:
            entry = self._proposed[key] = SetCounterpart(key, tenure.token.term, record)
            append = self._loop.propose_deferred if deferred else self._loop.propose_internal
            append(EntryKind.CLUSTER, [encode_change(entry)], CallbackSink(applied, partial(ended, False)), [True])
        else:
            propose(self._loop, Tick(), applied=applied, failed=partial(ended, False))

    async def commit(self, tenure: Tenure, key: str, record: Counterpart, *, deferred: bool = False) -> None:
        """Wait until the record is applied. Raises :class:`NotLeader`."""
        ended: asyncio.Queue[bool] = asyncio.Queue()
        self.write(tenure, key, record, ended.put_nowait, deferred=deferred)
        if not await ended.get():
            raise NotLeader("this node no longer leads")

    def is_stored(self, key: str, record: Counterpart) -> bool:
        if self.replicated:
            return self._loop.applier.cluster.counterparts.get(key) == record == self.latest(key)
        return self.latest(key) == record

    # -- fences -----------------------------------------------------------------------------------

    def claim_refused(self, name: str, step_down: Callable[[], None]) -> None:
        """Record that a resource has refused this leader's claim. Calls ``step_down``, unless the cluster halts."""
        tenure, resource = self._effects.acting, self._effects.resources[name]

        async def ask() -> Fence | None:
            async with bounded(ASK_TIMEOUT_S, f"resource {name!r} when asked for its fence"):
                return checked_fence(name, await resource.fence())

        def answered(fence: Fence | None, error: BaseException | None = None) -> None:
            if tenure is None or tenure.authority.revoked:
                step_down()
            elif self.level_is_rising():
                self._loop.event_loop.call_later(LEVEL_POLL_S, self._loop.guarded(answered), fence)
            elif not self.replicated:
                step_down()
            else:
                self._record_fence(tenure, name, fence if fence and fence.token >= tenure.token else None, step_down)

        self._effects.runtime.run(ask, answered)

    def _record_fence(self, tenure: Tenure, name: str, fence: Fence | None, step_down: Callable[[], None]) -> None:
        key, last, directory = f"resource {name}", self._machine.tokens.get(name), self._directory
        record, instances = self.latest(key), {directory.instance_id}
        instances.update(self._loop.applier.cluster.instances(directory.incarnation).values())
        # Only a copy of our own directories, or a restore, can have had our commands. Any other holder began empty.
        related = fence is not None and (
            fence.token.incarnation > directory.incarnation or not instances.isdisjoint(fence.holder.split("/"))
        )
        log = self.log(tenure, record, has_served=related and last is not None)
        token = str(fence.token) if fence else f"above {last.token if last else 0}"
        found = foreign_token(f"resource {name!r}", name, token, (fence or tenure).token.incarnation, log)
        if found.evidence in (*record.accepted, *(each.evidence for each in record.disagreements)):
            step_down()
        else:
            record = replace(record, disagreements=(found,))
            self.write(tenure, key, record, lambda applied: None if applied and found.halts else step_down())

    # -- the operator -----------------------------------------------------------------------------

    @serves(AcceptLoss)
    def accept(self, request: AcceptLoss, reply: Reply[Accepted]) -> None:
        self._require_leader()
        check_note(request.note)
        if (tenure := self._effects.acting) is None:
            raise NotLeader("this node was elected, but is not ready to lead yet")
        names = {*self._once_defined, *self._effects.managed, *(key.partition(" ")[2] for key in self.applied)}
        if request.name and request.name not in names:
            raise NotFound(f"the cluster knows no source or resource {request.name!r}", next_step="fencepost status")
        body = Accepted(
            [each for each in self.disagreements() if request.name in ("", each.name)],
            [name for name in self.vanished() if request.name in ("", name)],
        )
        records: dict[str, Counterpart] = {}
        for key in [*(f"{each.subject} {each.name}" for each in body.accepted), *map(source_key, body.forgotten)]:
            record = self.latest(key)
            evidence = tuple(each.evidence for each in record.disagreements) or record.accepted
            retired = key in map(source_key, body.forgotten)
            records[key] = replace(
                record, disagreements=(), accepted=evidence, suspects=_suspects(record), retired=retired
            )
        if body.accepted:
            self._levels.require("accepting a loss", LEVEL)
        if not records or not self.replicated:
            self._local |= records
            reply(body, None)
            return
        for number, (key, record) in enumerate(records.items(), 1):
            entry = self._proposed[key] = SetCounterpart(key, tenure.token.term, record, request.by, request.note)
            answer = reply if number == len(records) else lambda body, error: None
            self._levels.propose(encode_change(entry), request.limit_s, answer, lambda _: body)
        self.acceptances += 1
