"""Applies outbox entries one by one, and checks the invariants after each."""

from typing import Any

from fencepost.base.token import FencingToken
from fencepost.outbox.state.codec import (
    Activation,
    Command,
    Dispatch,
    DispatchRow,
    OutboxEntry,
    Outcome,
    OutcomeRow,
    encode,
)
from fencepost.outbox.state.invariants import check
from fencepost.outbox.state.machine import OutboxMachine, SubmitResult
from fencepost.outbox.state.record import CommandRecord
from fencepost.outbox.state.transitions import AttemptVerdict
from fencepost.raft.core.entry import Entry, EntryKind

from .steps import check_step, view

RESOURCE = "ledger"
SECOND_NS = 1_000_000_000


class Script:
    """Builds a log and applies each entry to an outbox. ``term`` is the term of the next entries."""

    def __init__(self) -> None:
        self.machine = OutboxMachine()
        self.entries: list[Entry] = []
        self.index = 0
        self.term = 1
        self.time_ns = SECOND_NS

    def write(self, entry: OutboxEntry) -> Any:
        before = view(self.machine)
        result = self.amend(entry)
        check_step(before, view(self.machine))
        return result

    def amend(self, entry: OutboxEntry) -> Any:
        """Apply an entry that may change a command without a transition."""
        self.index += 1
        self.time_ns += 1
        logged = Entry(self.index, self.term, EntryKind.OUTBOX, self.time_ns, encode(entry))
        self.entries.append(logged)
        result = self.machine.apply(logged)
        check(self.machine)
        return result

    @property
    def token(self) -> FencingToken:
        return FencingToken(1, self.term)

    def submit(
        self, operation_id: str, payload: bytes = b"{}", *, lane: str = "", resource: str = RESOURCE
    ) -> CommandRecord:
        result = self.submit_result(operation_id, payload, lane=lane, resource=resource)
        assert not result.reused
        return result.record

    def submit_result(
        self, operation_id: str, payload: bytes = b"{}", *, lane: str = "", resource: str = RESOURCE
    ) -> SubmitResult:
        result = self.write(Command(operation_id, resource, "credit", lane, payload))
        assert isinstance(result, SubmitResult)
        return result

    def _changed(self, entry: Activation | Dispatch | Outcome) -> list[CommandRecord]:
        changed: list[CommandRecord] = self.write(entry)
        return changed

    def activate(self, term: int, *, guarantee: str = "fenced", holder: str = "") -> list[CommandRecord]:
        self.term = term
        return self._changed(Activation(RESOURCE, self.token, holder or f"n{term}", guarantee))

    def dispatch(self, *rows: tuple[CommandRecord, int], token: FencingToken | None = None) -> list[CommandRecord]:
        listed = [DispatchRow(command.index, attempt) for command, attempt in rows]
        return self._changed(Dispatch(RESOURCE, token or self.token, listed))

    def outcome(
        self,
        command: CommandRecord,
        attempt: int,
        verdict: int,
        *,
        result: bytes = b"",
        error: str = "",
        next_try_ns: int = 0,
        token: FencingToken | None = None,
    ) -> list[CommandRecord]:
        row = OutcomeRow(command.index, attempt, verdict, result, error, next_try_ns)
        return self._changed(Outcome(RESOURCE, token or self.token, [row]))

    def succeed(self, command: CommandRecord, attempt: int, result: bytes = b"1", **others: Any) -> list[CommandRecord]:
        return self.outcome(command, attempt, AttemptVerdict.SUCCEEDED, result=result, **others)
