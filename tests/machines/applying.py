"""Gives entries to a machine in memory, without a node."""

from typing import Any

from fencepost import ProposalRetention
from fencepost.api.proposals.codec import MsgpackCodec
from fencepost.api.proposals.envelope import (
    ApplyResult,
    Envelope,
    decode_result,
    encode_envelope,
)
from fencepost.machines.hosts.memory.state import EmbeddedMachine
from fencepost.machines.machine_codecs import codecs_of
from fencepost.raft.core.entry import Entry, EntryKind

from ..embedded.support import Add, Counters

S = 1_000_000_000
COMMANDS = MsgpackCodec[Any](Add)


def embedded(machine: Any = None) -> EmbeddedMachine[Any, Any]:
    machine = Counters() if machine is None else machine
    return EmbeddedMachine(machine, *codecs_of(machine))


def proposal(name: str, by: int = 1, id: str = "", retention: ProposalRetention = ProposalRetention()) -> bytes:  # noqa: B008 - a value
    return encode_envelope(Envelope(id, retention if id else None, COMMANDS.encode(Add(name, by))))


def entry(index: int, data: bytes, time_ns: int = 0) -> Entry:
    return Entry(index, 3, EntryKind.EMBEDDED, time_ns or index * S, data)


def say(machine: EmbeddedMachine[Any, Any], index: int, data: bytes, time_ns: int = 0) -> ApplyResult:
    return decode_result(machine.apply(entry(index, data, time_ns)))
