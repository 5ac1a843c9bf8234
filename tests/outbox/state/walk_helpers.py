"""Writes random logs of outbox entries into a machine, and checks the invariants after each entry."""

import random

from fencepost.base.token import FencingToken
from fencepost.outbox.state.codec import (
    Abandon,
    Activation,
    Cancel,
    Command,
    Definitions,
    Discard,
    Dispatch,
    DispatchRow,
    Election,
    Enqueue,
    Expiry,
    Losses,
    OutboxEntry,
    Outcome,
    OutcomeRow,
    Redo,
    Redrive,
    Resolve,
    Retention,
    Retry,
    StageSeconds,
    Tick,
    Uncertain,
    encode,
    with_receipt,
)
from fencepost.outbox.state.command_state import CommandState
from fencepost.outbox.state.invariants import check
from fencepost.outbox.state.loss_table import LossStatus, Lost
from fencepost.outbox.state.machine import OutboxMachine
from fencepost.outbox.state.on_end import OnEnd
from fencepost.outbox.state.transitions import AttemptVerdict
from fencepost.raft.core.entry import Entry, EntryKind

from .steps import check_step, view

STEPS = 250
RESOURCES = ["ledger", "mail", "bank"]
GUARANTEES = {"ledger": "fenced", "mail": "naked", "bank": "keyed"}

SELDOM = (CommandState.DISPATCHED, CommandState.RETRY_WAIT, CommandState.IN_DOUBT, CommandState.DEAD)


class Walk:
    """A random log of realistic entries, with far more stale and repeated entries than a real cluster would write."""

    def __init__(self, seed: int) -> None:
        self.random = random.Random(seed)
        self.machine = OutboxMachine()
        self.entries: list[Entry] = []
        self.index = 0
        self.term = 1
        self.time_ns = 1
        self.late: list[OutboxEntry] = []
        """Entries that leaders made and that may still reach the log, in any term, any number of times."""

    def step(self, *, checked: bool = True) -> None:
        chance = self.random
        if chance.random() < 0.05:
            self.term += chance.randint(1, 3)
        if self.late and chance.random() < 0.3:
            entry = chance.choice(self.late)
        else:
            entry = self.made()
            self.late.append(entry)
        self.index += chance.choice([1, 1, 1, 2])
        self.time_ns += chance.choice([0, 1, 1000])
        logged = Entry(self.index, self.term, EntryKind.OUTBOX, self.time_ns, self.encoded(entry))
        before = view(self.machine) if checked else None
        self.machine.apply(logged)
        self.entries.append(logged)
        if before is not None:
            check(self.machine)
            check_step(before, view(self.machine))

    def encoded(self, entry: OutboxEntry) -> bytes:
        return encode(entry)

    def made(self) -> OutboxEntry:
        chance = self.random
        resource = chance.choice(RESOURCES)
        token = FencingToken(1, max(1, self.term - chance.choice([0, 0, 0, 0, 1, 2])))
        kind = chance.random()
        if kind < 0.25:
            number = chance.randint(1, 60)
            lane = f"lane{number % 4}" if number % 2 else ""
            times = (self.time_ns + chance.randint(0, 3000), 0) if number % 7 == 0 else (0, 0)
            times = (0, self.time_ns + chance.randint(1, 20_000)) if number % 2 == 0 else times
            payload = b"%d" % chance.choice([1, 1, 1, 2])
            return Command(f"op{number}", RESOURCES[number % 3], "credit", lane, payload, *times)
        if kind < 0.4:
            return self.operator_request(resource, token)
        if kind < 0.55:
            return Dispatch(resource, token, [DispatchRow(*self.target(resource)) for _ in range(chance.randint(0, 6))])
        if kind < 0.9:
            rows = [self.outcome_row(*self.target(resource, ahead=0)) for _ in range(chance.randint(0, 6))]
            return Outcome(resource, token, rows)
        if kind < 0.97:
            return Activation(resource, token, f"n{token.term}", GUARANTEES[resource])
        return Election(f"n{self.term}", token, [StageSeconds("elect", 0.25)])

    def operator_request(self, resource: str, token: FencingToken) -> OutboxEntry:
        chance = self.random
        names = list(self.machine.commands) or ["nobody"]
        seldom = [name for name, each in self.machine.commands.items() if each.state in SELDOM]
        name = chance.choice(seldom if seldom and chance.random() < 0.7 else names)
        kind = chance.random()
        if kind < 0.07 and name in self.machine.commands:
            return Retry(name, self.machine.commands[name].attempt, "now")
        if kind < 0.35:
            return Cancel(
                name, token, chance.random() < 0.2, "no longer wanted", self.machine.level >= 4 and kind < 0.2
            )
        if kind < 0.55:
            return Redrive(name, "")
        if kind < 0.6:
            return Discard(name, "of no use")
        if kind < 0.85:
            known = self.machine.commands.get(name)
            asked = chance.random() < 0.5
            attempt = known.attempt if known is not None and asked else 0
            result = b"done"
            return Resolve(name, chance.randint(0, 2), attempt, token if asked else None, result, "looked")
        if kind < 0.88:
            indexes = [*self.machine.dead.get(resource, ()), *[each.index for each in self.machine.in_order][-8:]]
            return Uncertain(resource, token, indexes, resource == "mail")
        if kind < 0.95:
            return Expiry(resource, token, list(self.machine.pending.get(resource, {})))
        if kind < 0.97:
            return Tick()
        return Retention(*chance.choice([(0, 0), (40_000, 0), (90_000, 20)]))

    def target(self, resource: str, ahead: int = 1) -> tuple[int, int]:
        chance = self.random
        if not self.machine.by_index or chance.random() < 0.05:
            return chance.randint(1, 50), 1
        commands = list(self.machine.by_index.values())
        mine = [command for command in commands if command.resource == resource]
        running = [command for command in mine if command.state is CommandState.DISPATCHED and not ahead]
        command = chance.choice((running or mine) if mine and chance.random() < 0.8 else commands)
        return command.index, max(0, command.attempt + ahead + chance.choice([0, 0, 0, 0, -1, 1]))

    def outcome_row(self, index: int, attempt: int) -> OutcomeRow:
        verdict = self.random.choice([*AttemptVerdict, AttemptVerdict.SUCCEEDED, *[AttemptVerdict.RETRY] * 4])
        if verdict is AttemptVerdict.SUCCEEDED:
            return OutcomeRow(index, attempt, verdict, b"done", "", 0)
        waits = verdict in (AttemptVerdict.RETRY, AttemptVerdict.NOT_ATTEMPTED) and self.random.random() < 0.5
        return OutcomeRow(index, attempt, verdict, b"", "why", self.time_ns + 50 if waits else 0)


class RepairWalk(Walk):
    """A walk at feature level 6, in which commands also have receipts and follow-ups, and are lost and repaired."""

    def __init__(self, seed):
        super().__init__(seed)
        self.machine.level_raised(6, 0)

    def encoded(self, entry):
        is_row = isinstance(entry, Command) and self.random.random() < 0.5
        return with_receipt(encode(entry), self.random.randbytes(28), 1000) if is_row else encode(entry)

    def made(self):
        chance, machine = self.random, self.machine
        if chance.random() < 0.7:
            return super().made()
        ids = chance.choices([*machine.commands, *machine.index_queue, "nobody"], k=4)
        status = chance.choice([LossStatus.OPEN, LossStatus.OPEN, LossStatus.ACCEPTED, LossStatus.FOUND])
        return chance.choice(
            [
                Definitions(1, [("bank", "credit", OnEnd("ledger", "credit"))]),
                Enqueue(),
                *(Losses(lost, "shop", status, ids) for lost in Lost),
                Abandon("ledger", FencingToken(1, self.term), ids, ""),
                Redo(chance.choice([*machine.losses.by_id[Lost.EFFECT], ids[0]]), "", ""),
            ]
        )
