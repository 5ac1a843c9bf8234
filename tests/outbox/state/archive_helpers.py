"""Applies batches of entries to an outbox without checking invariants, to fill its archive quickly."""

from fencepost.base.token import FencingToken
from fencepost.outbox.state.codec import Command, Dispatch, Outcome, Retention, encode
from fencepost.outbox.state.machine import OutboxMachine
from fencepost.raft.core.entry import Entry, EntryKind

from .walk_helpers import RESOURCES, Walk

MINUTE_NS = 60 * 10**9


class BusyWalk(Walk):
    """A random log that also has batches that succeed at once, ids with timestamps, and commands past retention."""

    def made(self):
        chance, drawn = self.random, self.random.random()
        resource, token = chance.choice(RESOURCES[:2]), FencingToken(1, self.term)
        pending = list(self.machine.pending.get(resource, {}).values())
        chance.shuffle(pending)
        if drawn < 0.55:
            digits = f"{max(self.time_ns // 10**6 + chance.randint(-600_000, 400_000), 0):012x}"
            name = f"{digits[:8]}-{digits[8:]}-7000-8000-{self.index:012x}"
            name = chance.choice([name, name.upper(), f"id{self.index}"])
            return Command(name, resource, chance.choice("aab"), chance.choice(["", "l"]), b"%d" % self.index)
        if drawn < 0.67:
            return Dispatch(resource, token, [(each.index, each.attempt + 1) for each in pending[1:]])
        if drawn < 0.79:
            rows = [(each.index, each.attempt, 0, b"r%d" % each.index, "", 0) for each in pending if each.attempt]
            return Outcome(resource, token, rows)
        if drawn < 0.8:
            return Retention(*chance.choice([(0, 0), (30 * MINUTE_NS, 0), (0, 25)]))
        self.time_ns += MINUTE_NS
        return super().made()


def compact_machine():
    machine = OutboxMachine()
    machine.level_raised(2, 0)
    return machine


def write(machine, *entries, time_ns=0):
    first, time_ns = machine.last_applied + 1, time_ns or machine.cluster_time_ns + 1
    logged = [Entry(index, 1, EntryKind.OUTBOX, time_ns, encode(each)) for index, each in enumerate(entries, first)]
    return machine.apply_batch(logged)


def finish(machine, count, batch=5, payload=b"{}"):
    """Submit ``count`` commands and record their success. Each operation id is derived from the command's log index."""
    token = FencingToken(1, 1)
    for _ in range(count // batch):
        indexes = range(machine.last_applied + 1, machine.last_applied + 1 + batch)
        write(
            machine,
            *[Command(f"op{index}", "ledger", "credit", "", payload) for index in indexes],
            Dispatch("ledger", token, [(index, 1) for index in indexes]),
            Outcome("ledger", token, [(index, 1, 0, b"1", "", 0) for index in indexes]),
        )
    return machine
