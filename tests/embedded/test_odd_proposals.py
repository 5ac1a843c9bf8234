"""Values and rejections that a program's callers can bring about, and that must not stop its nodes."""

import sys
from contextlib import aclosing, suppress
from dataclasses import dataclass
from typing import Any

import msgspec
import pytest

from fencepost import ApplyContext, CommandInvalid, ProposalRejected
from fencepost.api.proposals.envelope import Envelope, Status, decode_result, encode_envelope
from fencepost.machines.hosts.memory.state import EmbeddedMachine
from fencepost.machines.machine_codecs import codecs_of
from fencepost.raft.core.entry import Entry, EntryKind
from fencepost.testing import check_state_machine

from ..machines.disk.support import simulated
from ..machines.enqueuing.support import Pay, Shop
from .upgrades import Journal


@dataclass
class TooPoor(ProposalRejected):
    balance: int


class Note(msgspec.Struct):
    body: Any
    author: str = ""


class Notes(Journal):
    def apply(self, context: ApplyContext, note: Note) -> None:
        if note.body == "dear":
            raise TooPoor(3)


def nested(depth):
    """A note without its author, whose body is so many lists inside each other."""
    return encode_envelope(Envelope("", None, b"\x81\xa4body" + b"\x91" * depth + b"\x00"))


def applied(machine, data, frames=0):
    if frames:
        return applied(machine, data, frames - 1)
    return decode_result(machine.apply(Entry(1, 1, EntryKind.EMBEDDED, 0, data)))


@pytest.fixture
def machine():
    return EmbeddedMachine(Notes(), *codecs_of(Notes()))


def test_the_deepest_value_that_a_leader_accepts_is_applied_on_a_deeper_stack(machine):
    accepted, refused = 1, 100 * sys.getrecursionlimit()
    while refused - accepted > 1:
        depth = (accepted + refused) // 2
        try:
            machine.check_proposal(nested(depth))
            accepted = depth
        except CommandInvalid:
            refused = depth
    assert applied(machine, nested(accepted), frames=30).status == Status.APPLIED


@simulated
async def test_the_deepest_value_that_a_leader_proposes_is_admitted_and_reaches_subscribers():
    async def first_entry(start, frames):
        if frames:
            return await first_entry(start, frames - 1)
        async with aclosing(node.entries(start)) as entries:
            return await anext(entries)

    shop, index = Shop(), 0
    async with shop.running(1) as cluster:
        node = cluster.nodes["n1"]
        await node.propose(Pay("ann"))  # From now on, the leader asks of each proposal which resources it feeds.
        values = [[]]
        for _ in range(sys.getrecursionlimit()):
            values.append([values[-1]])
        while not index:
            with suppress(CommandInvalid, RecursionError):
                index = (await node.propose(Pay(values.pop(), times=0))).index
        assert (await first_entry(index, 30)).index == index


def test_a_rejection_needs_no_message(machine):
    result = applied(machine, encode_envelope(Envelope("", None, machine.commands.encode(Note("dear")))))
    assert (result.status, result.reason) == (Status.REJECTED, "TooPoor: 3")


@pytest.mark.slow
def test_the_check_of_a_machine_takes_such_a_rejection_too():
    check_state_machine(Notes, [Note("dear")])
