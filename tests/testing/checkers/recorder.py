"""Seeded recordings of concurrent clients. They are linearizable by construction."""

from random import Random
from typing import Any, NamedTuple

from fencepost.testing.checkers import ApplyValue, CasValue, Operation, Status, identity_of

from .objects import KINDS, Thing

Log = dict[tuple[int | str, int | str, int], int | None]


class Recording(NamedTuple):
    history: list[Operation]
    committed: Log
    """The log position of each operation that took effect, and None for each that never will."""


class _Call:
    """An operation in progress."""

    def __init__(self, operation: Operation) -> None:
        self.operation = operation
        self.performed = False
        self.lost = False
        """True once its client has stopped waiting."""
        self.answer: Any = None


def record(
    seed: int,
    kind: str,
    *,
    clients: int = 5,
    operations: int = 60,
    keys: int = 1,
    unknown: float = 0.0,
    failed: float = 0.0,
    writes: float = 0.0,
) -> Recording:
    """Record ``clients`` working on ``keys`` objects.

    The share ``unknown`` of operations lose their response; they may take effect before that, later or never. The share
    ``failed`` are refused. The share ``writes`` of appends replace the whole value instead.
    """
    chance = Random(f"{seed} {kind}")
    things: dict[str, Thing] = {f"k{number}": KINDS[kind][0]() for number in range(keys)}
    history: list[Operation] = []
    committed: Log = {}
    waiting: list[_Call | None] = [None] * clients
    at_large: list[_Call] = []
    clock = position = begun = 0
    while begun < operations or any(waiting):
        clock += 1
        slot = chance.randrange(clients)
        call = waiting[slot]
        if at_large and chance.random() < 0.1:
            call = at_large.pop(chance.randrange(len(at_large)))
        if call is None:
            if begun < operations:
                operation = _ask(chance, kind, slot, chance.choice(sorted(things)), begun, clock)
                if writes and "append" in operation.op and chance.random() < writes:
                    operation = operation._replace(op="write", value=[begun] if kind == "list" else operation.value)
                waiting[slot] = _Call(operation)
                begun += 1
            continue
        operation = call.operation
        if not call.lost and chance.random() < (failed if not call.performed else 0):
            history.append(operation._replace(return_=clock, status=Status.FAIL))
            committed[identity_of(operation)] = None
            waiting[slot] = None
        elif not call.performed and (call.lost or chance.random() >= unknown / 2):
            position += 1
            call.answer = things[str(operation.key)].perform(operation)
            call.performed = True
            committed[identity_of(operation)] = position
        elif not call.performed or chance.random() < unknown / 2:
            history.append(operation._replace(status=Status.INFO))
            committed.setdefault(identity_of(operation), None)
            waiting[slot] = None
            if not call.performed and chance.random() < 0.5:
                call.lost = True
                at_large.append(call)
        else:
            history.append(operation._replace(out=call.answer, return_=clock))
            waiting[slot] = None
    return Recording(history, committed)


def _ask(chance: Random, kind: str, process: int, key: str, number: int, clock: int) -> Operation:
    roll = chance.random()
    op: str
    value: object = None
    if kind == "fenced":
        # Tokens rise over time, but some calls come from deposed leaders.
        token = max(0, number // 6 - chance.choice((0, 0, 0, 1, 2)))
        op, value = "apply", ApplyValue(token, f"c{number - chance.choice((0, 0, 0, 1, 4))}")
    elif roll < 0.4:
        op = "read"
    elif kind == "register":
        op, value = ("write", number) if roll < 0.75 else ("cas", CasValue(number - chance.randrange(1, 6), number))
    elif kind == "string":
        op, value = "sappend", f"{number},"
    else:
        op, value = "append", number
    return Operation(process, op, key, value, None, clock, None)
