"""The table of the commands of which a database has lost something. ``losses`` has the rules that change it."""

from collections import Counter
from collections.abc import Iterator
from enum import StrEnum

from msgspec import Struct

from .on_end import is_follow_up_id


class Lost(StrEnum):
    ROW = "row"
    """The source has lost the transaction that made the command, or the command that this one follows up."""
    CANCELLATION = "cancellation"
    """The source has lost the transaction that cancelled the command."""
    EFFECT = "effect"
    """The command has succeeded, and the resource has lost its transaction."""


class LossStatus(StrEnum):
    OPEN = "open"
    ACCEPTED = "accepted"
    ABANDONED = "abandoned"
    """The lost row was accepted, and its command was cancelled if it could still run."""
    REDOING = "redoing"
    """The command is being executed again. If it fails, the loss is open again. Its success removes the loss."""
    FOUND = "found"
    """The right database has returned. An entry with this status removes the loss."""


class CommandLoss(Struct, frozen=True, array_like=True, gc=False):
    """Snapshots store these fields in this order."""

    number: int
    """The position in the table, by which the table is paged."""
    lost: Lost
    operation_id: str
    name: str
    """The source or the resource."""
    status: LossStatus
    issued: int
    """The serial of the source's latest stamp when the loss was found."""


class LossTable:
    """A loss stays for as long as its command is remembered."""

    def __init__(self) -> None:
        self.by_number: dict[int, CommandLoss] = {}
        self.by_id: dict[Lost, dict[str, CommandLoss]] = {each: {} for each in Lost}
        self.open: Counter[tuple[Lost, str, bool]] = Counter()
        """The number of open losses, by kind, by name, and by whether their commands are follow-ups."""
        self.changed_ns = 0
        """The cluster time of the last entry that recorded or settled a loss."""

    def status(self, lost: Lost, operation_id: str) -> LossStatus | None:
        loss = self.by_id[lost].get(operation_id)
        return loss.status if loss else None

    @property
    def next_number(self) -> int:
        return next(reversed(self.by_number), 0) + 1

    def pages(self, size: int, after: int = 0) -> Iterator[tuple[list[CommandLoss], int]]:
        """Yield the losses of the next ``size`` numbers, and the last of those numbers, until the table ends."""
        after = max(after, next(iter(self.by_number), 1) - 1)
        while after + 1 < self.next_number:
            numbers = range(after + 1, min(after + 1 + size, self.next_number))
            after = numbers[-1]
            yield [self.by_number[each] for each in numbers if each in self.by_number], after

    def put(self, loss: CommandLoss) -> None:
        """Add a loss, or replace the one with its number."""
        if before := self.by_number.get(loss.number):
            self._count(before, -1)
        self.by_number[loss.number] = self.by_id[loss.lost][loss.operation_id] = loss
        self._count(loss, 1)

    def remove(self, loss: CommandLoss) -> None:
        del self.by_number[loss.number], self.by_id[loss.lost][loss.operation_id]
        self._count(loss, -1)

    def _count(self, loss: CommandLoss, sign: int) -> None:
        if loss.status is LossStatus.OPEN:
            self.open += Counter({(loss.lost, loss.name, is_follow_up_id(loss.operation_id)): sign})
