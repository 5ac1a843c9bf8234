"""The state machine of simulated clusters: the registers, plus the real embedded state machine."""

import json
from collections.abc import Callable, Iterable, Sequence
from itertools import chain
from typing import Any

from ...api.proposals.codec import MsgpackCodec
from ...api.proposals.envelope import Delivery, Envelope, ProposalRetention, decode_envelope, encode_envelope
from ...machines.hosts.memory.state import EmbeddedMachine
from ...machines.protocols import ApplyContext
from ...outbox.state.codec import Enqueued
from ...raft.core.entry import Entry
from .enqueuing import enqueue_steps
from .registers import Registers

CLUSTER_ID = "sim"
IDS_KEPT = 4
"""How many proposal ids the embedded machine remembers. The number is small, so that ids expire during a run."""
FOR_REGISTERS = b'["'
TEXT: MsgpackCodec[str] = MsgpackCodec(str)


class Journal:
    """An embedding application that keeps every command it was given, with its index."""

    def __init__(self) -> None:
        self.commands: list[tuple[int, str]] = []

    def apply(self, context: ApplyContext, command: str) -> str:
        enqueue_steps(context, command)
        self.commands.append((context.index, command))
        return command

    def snapshot(self) -> Iterable[bytes]:
        return [json.dumps(self.commands).encode()]

    def restore(self, chunks: Iterable[bytes]) -> None:
        self.commands = [(index, command) for index, command in json.loads(b"".join(chunks))]


class Application(Registers):
    """Passes every proposal that is not for the registers to the embedded machine."""

    def __init__(self) -> None:
        super().__init__()
        self.journal = Journal()
        self.embedded = EmbeddedMachine(self.journal, TEXT, TEXT)
        self.to_outbox: Callable[[Sequence[Enqueued]], None] = lambda enqueued: None

    @property
    def commands(self) -> list[tuple[int, str]]:
        """What subscribers get."""
        return self.journal.commands

    def check_proposal(self, data: bytes) -> bytes:
        return data if data.startswith(FOR_REGISTERS) else self.embedded.check_proposal(data)

    def apply(self, entry: Entry) -> bytes:
        if entry.data.startswith(FOR_REGISTERS):
            return super().apply(entry)
        result = self.embedded.apply(entry)
        self.to_outbox(self.embedded.enqueued)
        return result if is_delivery(entry) else b""

    def state_digest(self) -> bytes:
        return super().state_digest() + self.embedded.state_digest()

    def snapshot(self) -> Iterable[bytes]:
        return chain([b"".join(super().snapshot())], self.embedded.snapshot())

    def prepare(self, chunks: Iterable[bytes]) -> Any:
        registers, *embedded = chunks
        return super().prepare([registers]), self.embedded.prepare(embedded)

    def adopt(self, prepared: Any) -> None:
        super().adopt(prepared[0])
        self.embedded.adopt(prepared[1])


def is_delivery(entry: Entry) -> bool:
    """Whether a leader has proposed this entry, to give the machine an ending."""
    return isinstance(decode_envelope(entry.data), Delivery)


def journal_entry(operation_id: str, command: str) -> bytes:
    """A proposal encoded as ``Node.propose`` would send it."""
    return encode_envelope(Envelope(operation_id, ProposalRetention(ids=IDS_KEPT), TEXT.encode(command)))
