"""Feeds applied entries to each :class:`ResourceProgress`, and searches its commands without stalling the loop."""

from collections import defaultdict
from collections.abc import Iterator
from heapq import nlargest
from itertools import chain, islice
from operator import itemgetter

from ...base.units import SECOND
from ...raft.core.entry import Snapshot
from ...raft.node.loop import RaftLoop
from ...raft.node.observers import LoopObserver
from ..health.facts import Waiting
from ..health.progress import ENDINGS_KEPT, ResourceProgress, WaitSearch
from ..state.changes import Changes
from ..state.follow_ups import find_command
from ..state.machine import OutboxMachine
from ..state.record import AT_REST, CommandRecord
from .coordinator import EffectsCoordinator
from .policy import OnDead
from .scans import SLICE, Scan, in_slices

UNDEFINED_NAMES_MAX = 100
"""Clients can submit commands for any name, so only this many undefined resources are examined at a time."""
REST_PER_COMMAND_NS = SECOND // 5000
"""The pause after a search, for each command that it visited. Searches then take a few percent of the loop at most."""
QUEUED_EXAMINED = 16
"""How far to look for a command in the queue of follow-ups. Each item may cost a read of the archive."""
RECALL_READ_COST = 10_000
"""How much of the archive is read after a snapshot is loaded: at most 100 blocks, or 10 MB."""


class ProgressWatch(LoopObserver):
    """Every node records progress, and the leader searches."""

    def __init__(
        self, loop: RaftLoop, machine: OutboxMachine, effects: EffectsCoordinator, stall_after_ns: int
    ) -> None:
        self._loop = loop
        self._machine = machine
        self._effects = effects
        self._stall_after_ns = stall_after_ns
        self._progress: defaultdict[str, ResourceProgress] = defaultdict(lambda: ResourceProgress(stall_after_ns))
        self._snapshot_ns = loop.raft.snapshot.last_time_ns if loop.raft.snapshot else 0
        self._found: dict[str, WaitSearch] = {}
        self._search: Scan | None = None
        self._search_at = 0
        self.searched_term = 0
        """The term in which the last complete search began."""
        self._recall_endings()

    def commands_changed(self, changes: Changes) -> None:
        for _, commands, index in changes.changed:
            name = commands[0].resource
            self._progress[name].record(commands, index, self._machine.pending[name].values())

    def restored(self, snapshot: Snapshot) -> None:
        self._snapshot_ns, self._found, self._search = snapshot.last_time_ns, {}, None
        self._recall_endings()

    def _recall_endings(self) -> None:
        """Record the latest endings in the histories of a snapshot's commands, and each resource's last one."""
        machine = self._machine
        tables = *machine.pending.values(), *machine.dead.values(), *machine.failed_follow_ups.values()
        commands = chain(islice(self._finished(), ENDINGS_KEPT), *map(dict.values, tables))
        endings = ((row.index, each) for each in commands for row in each.rows if row.state in AT_REST)
        for index, command in reversed(nlargest(ENDINGS_KEPT, endings, key=itemgetter(0))):
            self._progress[command.resource].record([command], index, machine.pending[command.resource].values())
        for name, ending in machine.last_endings.items():
            self._progress[name].recall(*ending)

    def _finished(self) -> Iterator[CommandRecord]:
        """The finished commands, the latest first. The archive is read only if a command waits, and only briefly."""
        yield from reversed(self._machine.ended)
        archive = self._machine.archive
        limit = archive.read_cost + RECALL_READ_COST if any(self._machine.pending.values()) else 0
        for number in reversed(range(archive.first, archive.next_number)):
            if archive.read_cost >= limit:
                return
            yield from (archive.record(number, at) for *_, at in reversed(list(archive.members(number))))

    def before_turn_ends(self, now: int) -> None:
        visited = 0
        while self._search is not None and visited < SLICE:
            if (count := next(self._search, None)) is None:
                self._search = None
            visited += count or 0
        if self._search is not None:
            self._loop.soon(self._loop.wake)

    def names(self) -> list[str]:
        """The defined resources, and the other names whose commands are unfinished or wait for an operator."""
        defined, dead, failed = self._effects.managed, self._machine.dead, self._machine.failed_follow_ups
        others = (name for name, each in self._machine.pending.items() if each or dead[name] or failed[name])
        others = (name for name in others if name not in defined)
        # Names with unfinished commands come first, because only they fail the plain check.
        return [*defined, *sorted(others, key=lambda name: not self._machine.pending[name])[:UNDEFINED_NAMES_MAX]]

    def moved_ns(self, name: str) -> int:
        """When an attempt last ended a command of the resource, or when its last pause ended."""
        ended_ns = self._progress[name].ended_ns if name in self._progress else 0
        return max(ended_ns, self._loop.applier.cluster.resumed_ns.get(name, 0))

    def longest_waits(self) -> dict[str, Waiting]:
        """By resource, the command that has not advanced for longest. Young commands may be left out.

        A large backlog is searched over several turns. Meanwhile, the commands that the last search found are judged.
        """
        now, now_ns, machine = self._loop.now(), self._effects.now_ns(), self._machine
        if self._search is None and (now >= self._search_at or self.searched_term != self._loop.raft.current_term):
            self._search = self._search_all()
            self.before_turn_ends(now)
        waits = {}
        for name, search in self._found.items():
            if search.longest and (command := search.longest.command).state not in AT_REST:
                waits[name] = Waiting(command, self._new_search(name).since_ns(command, now_ns))
        # A follow-up is among no resource's commands until the leader has given it a log index.
        for each in islice(machine.index_queue.values(), QUEUED_EXAMINED):
            if each.time_ns > now_ns - self._stall_after_ns:
                break
            # A machine's cancellations and repeats wait there too, and name commands that may not be waiting at all.
            if (queued := find_command(machine, each.id)) and not queued.index:
                waits[queued.resource] = Waiting(queued, each.time_ns)
                break
        return waits

    def _search_all(self) -> Scan:
        found, visited, term = {}, 0, self._loop.raft.current_term
        for name in self.names():
            pending = self._machine.pending.get(name, {})
            oldest = next(iter(pending.values()), None)
            if oldest is None or oldest.submitted_ns > self._effects.now_ns() - self._stall_after_ns:
                continue
            search = found[name] = self._new_search(name)
            for part in in_slices(pending.values()):
                search.visit(part, self._effects.now_ns())
                visited += len(part)
                yield len(part)
        self._found, self.searched_term = found, term
        self._search_at = self._loop.now() + visited * REST_PER_COMMAND_NS

    def _new_search(self, name: str) -> WaitSearch:
        managed, tenure = self._effects.managed.get(name), self._effects.acting
        session = tenure.session(name) if tenure else None
        return WaitSearch(
            progress=self._progress[name],
            runs=self._machine.runs,
            term=self._loop.raft.current_term,
            resumed_ns=self._loop.applier.cluster.resumed_ns.get(name, 0),
            dead_blocks=managed is not None and managed.definition.dispatch.on_dead is OnDead.BLOCK,
            interval_ns=managed.definition.dispatch.interval_ns if managed else 0,
            limited_ns=session.dispatcher.rate.began_ns if session else self._effects.now_ns(),
            snapshot_ns=self._snapshot_ns,
        )
