"""Applies batches of entries to an outbox without checking invariants, to fill its archive quickly."""

from fencepost.base.token import FencingToken
from fencepost.outbox.state.codec import Command, Dispatch, Outcome, encode
from fencepost.raft.core.entry import Entry, EntryKind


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
