"""Reads the log's state for ``step``, and commits the entries that it asks for. Runs on the node's loop.

A leader that was deposed without knowing it sees its successor's stamps and tokens, which look like evidence. But it
cannot commit an entry that it proposes after seeing them. So a disagreement counts only once it is committed.
"""

import asyncio
from collections.abc import Callable, Collection, Sequence
from functools import partial
from itertools import takewhile

from ...api.handlers.levels import FeatureLevels
from ...api.losses import DisagreementStatus
from ...base.errors import NotLeader
from ...leases.state.machine import CoordinationMachine
from ...outbox.dispatch.proposing import CallbackSink, propose
from ...outbox.dispatch.sources import Dispatching, Leadership
from ...outbox.state.codec import Losses, OutboxEntry
from ...outbox.state.command_state import CommandState
from ...outbox.state.machine import OutboxMachine
from ...raft.core.entry import EntryKind
from ...raft.node.apply.cluster import encode_change
from ...raft.node.apply.counterparts import Counterpart, SetCounterpart
from ...raft.node.loop import RaftLoop
from ...storage.directory.identity import DataDirectory
from ..table import Owner
from .events import RELEASE_KEY, Action, Event, LogState, Store, source_key
from .messages import Messages
from .step import in_force, step


class CounterpartStore:
    def __init__(
        self,
        directory: DataDirectory,
        loop: RaftLoop,
        machine: OutboxMachine,
        effects: Dispatching,
        levels: FeatureLevels,
        scopes: CoordinationMachine,
    ) -> None:
        self.directory = directory
        self.loop = loop
        self.machine = machine
        self.effects = effects
        self.levels = levels
        self._scopes = scopes
        self.defined: Collection[str] = ()
        """The names of this node's sources."""
        self.once_defined: set[str] = set()
        self.repairs = 0
        """How often an operator has accepted or redone something here. Each time, the relays compare again."""
        self._proposed: dict[str, SetCounterpart] = {}
        """The entry last proposed here for each key. In its term, the next one builds on it even if unapplied."""

    def redefine(self, names: Collection[str]) -> None:
        self.defined = names
        self.once_defined.update(names)

    # -- reading ----------------------------------------------------------------------------------

    @property
    def applied(self) -> dict[str, Counterpart]:
        return self.loop.applier.cluster.counterparts

    def latest(self, key: str) -> Counterpart:
        """The record as it will be once this leader's entries are applied."""
        entry = self._proposed.get(key)
        record = entry.record if entry and entry.term == self.loop.raft.current_term else self.applied.get(key)
        return in_force(record, self.directory.incarnation) if record else Counterpart()

    def state(self, *, committed: bool = False) -> LogState:
        """The log's state, with the records that this leader has only proposed unless ``committed`` is true."""
        owner = Owner(self.directory.cluster_id, self.directory.incarnation, self.loop.raft.current_term)
        proposed = {key: each.record for key, each in self._proposed.items() if each.term == owner.term}
        records = self.applied if committed else self.applied | proposed
        return LogState(
            owner,
            self.loop.applier.last_applied,
            self.effects.now_ns(),
            {key: in_force(each, owner.incarnation) for key, each in records.items()},
            self.machine.losses,
            {name: each.guarantee for name, each in self.effects.resources.items()},
            self.vanished(),
            bool(self._scopes.state.leases or self._scopes.state.checkpoints),
        )

    def messages(self, log: LogState | None = None) -> Messages:
        node = "" if self.loop.is_sole_voter() else self.directory.node_id
        return Messages(log or self.state(committed=True), self.directory.path, node)

    def disagreements(self) -> list[DisagreementStatus]:
        return list(self.messages().disagreements())

    def vanished(self) -> list[str]:
        """The sources that the log or this process has known, and that this node does not define."""
        known = dict.fromkeys(map(source_key, self.once_defined), Counterpart()) | self.applied
        served = (key.partition(" ") for key, record in known.items() if not record.retired)
        return sorted(name for subject, _, name in served if subject == "source" and name not in self.defined)

    def unchecked(self) -> tuple[str, ...]:
        """The sources that the operator has left unchecked when releasing this incarnation's hold."""
        record = self.applied.get(RELEASE_KEY)
        return record.accepted if record and record.incarnation == self.directory.incarnation else ()

    def activity(self) -> tuple[int, ...]:
        """The number of unfinished commands, and other counts that change when a command comes, starts or ends."""
        machine = self.machine
        unfinished = sum(map(len, machine.pending.values())) + len(machine.index_queue)
        states = (CommandState.COMMITTED, CommandState.IN_DOUBT, CommandState.DEAD)
        by_state = (sum(counts[state] for counts in machine.counts.values()) for state in states)
        return unfinished, len(machine.commands) + machine.forgotten, *by_state

    def inherited(self) -> int:
        """The number of unfinished commands from before this term."""
        start, count = self.loop.term_start_index(), 0
        for pending in self.machine.pending.values():
            newer = takewhile(lambda each: each.lane_position > start, reversed(pending.values()))
            count += len(pending) - sum(1 for _ in newer)
        return count

    # -- writing ----------------------------------------------------------------------------------

    async def decide(self, tenure: Leadership, event: Event, *, deferred: bool = False) -> list[Action]:
        """Take a step, and return its actions once its entries are applied. Raises :class:`NotLeader`."""
        await self.commit(tenure, actions := step(self.state(), event), deferred=deferred)
        return actions

    async def commit(self, tenure: Leadership, actions: Sequence[Action], *, deferred: bool = False) -> None:
        ended: asyncio.Queue[bool] = asyncio.Queue()
        self.write(tenure, actions, ended.put_nowait, deferred=deferred)
        if not await ended.get():
            raise NotLeader("this node no longer leads")

    def write(
        self,
        tenure: Leadership,
        actions: Sequence[Action],
        ended: Callable[[bool], None] = lambda applied: None,
        *,
        deferred: bool = False,
        by: str = "",
        note: str = "",
    ) -> None:
        """Propose the entries among the actions. ``ended`` is told whether all were applied while ``tenure`` lasted."""
        stores = [each for each in actions if isinstance(each, Store) and not self._is_stored(each)]
        losses: list[OutboxEntry] = [each for each in actions if isinstance(each, Losses)]
        assert not (stores and losses)

        def applied() -> None:
            ended(not tenure.authority.revoked)

        if tenure.authority.revoked or not (stores or losses):
            applied()
        elif losses:
            propose(self.loop, *losses, applied=applied, failed=partial(ended, False))
        else:
            entries = [SetCounterpart(each.key, tenure.token.term, each.record, by, note) for each in stores]
            self._proposed |= {each.key: each for each in entries}
            append = self.loop.propose_deferred if deferred else self.loop.propose_internal
            sink, is_last = CallbackSink(applied, partial(ended, False)), [each is entries[-1] for each in entries]
            append(EntryKind.CLUSTER, list(map(encode_change, entries)), sink, is_last)

    def _is_stored(self, store: Store) -> bool:
        if self.applied.get(store.key) != store.record:
            return False
        return not store.proves_leadership and self.latest(store.key) == store.record
