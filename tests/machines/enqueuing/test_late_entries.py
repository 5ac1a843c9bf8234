"""A leader's entries may arrive late or twice, and a tool may read them without the machine."""

import pytest

from fencepost.api.proposals.envelope import Delivery, encode_envelope
from fencepost.machines.hosts.memory.state import EmbeddedMachine
from fencepost.machines.machine_codecs import codecs_of
from fencepost.outbox.state.codec import Enqueued, Place, Redrive, encode
from fencepost.outbox.state.invariants import violations
from fencepost.outbox.state.machine import OutboxMachine
from fencepost.raft.core.entry import Entry, EntryKind

from ...embedded.upgrades import V1

OLD_ID = "00000000-0001-7000-8000-000000000000"


def outbox_after(waiting, *entries):
    outbox = OutboxMachine()
    outbox.level, outbox.forgotten_ids_ns = 6, 10**9
    outbox.take(waiting)
    outbox.apply_batch([Entry(at, 2, EntryKind.OUTBOX, 10**10, encode(each)) for at, each in enumerate(entries, 10)])
    assert not [*violations(outbox), *outbox.index_queue]
    return outbox


@pytest.mark.parametrize("has_machine", [True, False])
def test_a_command_is_placed_once_in_its_order_and_by_the_leader_of_the_term(has_machine):
    a, b = (Enqueued(5, number, 1, 1, name, "bank", "pay") for number, name in enumerate("ab"))
    first, second = Place(2, (0, 0), a), Place(2, (5, 0), b)
    outbox = outbox_after([a, b] * has_machine, first._replace(term=1), second, first, second, first)
    assert ([(each.operation_id, each.index) for each in outbox.in_order], outbox.placed) == (
        [("a", 12), ("b", 13)],
        (5, 1),
    )


def test_a_command_with_an_expired_id_stays_a_dead_letter():
    old = Enqueued(5, 0, 1, 1, OLD_ID, "bank", "pay")
    [command] = outbox_after([old], Place(2, (0, 0), old), Redrive("entry-5-1-0", "")).in_order
    assert (command.operation_id, command.state, "retention" in command.error) == ("entry-5-1-0", "dead", True)


def test_an_ending_counts_only_in_the_term_for_which_it_was_made():
    machine = V1()
    adapter = EmbeddedMachine(machine, *codecs_of(machine))
    for index, term in enumerate([1, 2, 2], 1):
        ending = Delivery("f", None, adapter.commands.encode("ended"), term, 1, [])
        adapter.apply(Entry(index, 2, EntryKind.EMBEDDED, 1, encode_envelope(ending)))
    assert machine.lines == [["ended", 1, 2]]
