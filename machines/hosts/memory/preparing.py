"""Calls the ``prepare`` of a machine in memory on a thread, and again on the node's loop if ``sqlite3`` demands that.

A ``sqlite3`` connection works only on the thread that has opened it. So on another thread, ``prepare`` can neither use
the machine's connection, nor open the one that is to replace it.
"""

import gc
import sqlite3
from collections import deque
from collections.abc import Callable, Iterator
from types import FunctionType, ModuleType
from typing import Any

from ....raft.node.apply.machines import PreparingMachine

OBJECTS_MAX = 1000
"""The search for connections looks at this many objects, the nearest first, however large the state is."""
ITEMS_MAX = 100
"""A longer collection holds data, and is not searched."""
_COLLECTIONS: tuple[Any, ...] = (dict, list, tuple, set, frozenset, deque)


def prepare_state(machine: PreparingMachine, chunks: Iterator[bytes]) -> Callable[[], Any]:
    """Decode on any thread. The result is called on the node's loop, and returns what ``adopt`` takes."""
    if not connections_in(machine):  # Without connections there is no second attempt, so the chunks need not be kept.
        state = machine.prepare(chunks)
        return lambda: state
    kept = list(chunks)
    try:
        state = machine.prepare(iter(kept))
    except Exception:  # The wrong thread may be the cause, so try again on the loop, where any other error recurs.
        return lambda: machine.prepare(iter(kept))
    return lambda: state if all(map(_works_here, connections_in(state))) else machine.prepare(iter(kept))


def connections_in(root: object) -> list[sqlite3.Connection]:
    found: list[Any] = [root]
    seen = {id(root)}
    for each in found:
        kind = type(each)  # Unlike isinstance, this does not make a lazy proxy load its object.
        if issubclass(kind, type | ModuleType | FunctionType):  # These lead to the whole program.
            continue
        # Ask the base class for the length, because a subclass may run a query, which would fail on this thread.
        if any(issubclass(kind, base) and base.__len__(each) > ITEMS_MAX for base in _COLLECTIONS):
            continue
        for part in gc.get_referents(each)[: OBJECTS_MAX - len(found)]:
            if id(part) not in seen:
                seen.add(id(part))
                found.append(part)
    return [each for each in found if issubclass(type(each), sqlite3.Connection)]


def _works_here(db: sqlite3.Connection) -> bool:
    try:
        sqlite3.Connection.getlimit(db, sqlite3.SQLITE_LIMIT_LENGTH)
    except sqlite3.ProgrammingError:
        return False
    return True
