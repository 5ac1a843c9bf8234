"""A random log in which every text from outside is one of fencepost's own phrases."""

from fencepost.outbox.state.codec import (
    Abandon,
    Cancel,
    Command,
    Discard,
    Dismiss,
    Late,
    LateRow,
    Outcome,
    Redo,
    Redrive,
    Replace,
    Resolve,
    Retry,
    encode,
)
from fencepost.outbox.state.related_ids import replacement_id

from .walk_helpers import RepairWalk

PHRASES = [
    "OPERATION_ID_REUSED: refused",
    "LANE_SUPERSEDED: refused",
    "LANE_FORGOTTEN: refused",
    "its key was used for another request",
    " (the resource's stored answer)",
    "the resource knew the id already, and answered from its record of an earlier request",
    "n1 took over from token 1.1",
    "no answer from a worker: closed",
    "no answer from a worker: HTTP 504",
    "the handler's type has no field 'x'",
    "asked to be cancelled",
    "cancelled by entry 5",
    "cancelled through source 'shop'",
    "its deadline passed before attempt 1",
    "redriven",
    "resolved as done",
    "resolved as failed",
    "discarded",
    " (dismissed by an operator)",
    " (replaced by <id>~r1)",
    "contradicted by the late success of attempt 1, with the result 1",
    "an attempt may have been applied without a record, for example before a restore",
    "confirmed as not applied before incarnation 2: yes",
    "not executed: a later command of its lane took effect before the restore",
    "not executed: the resource may have had a later ending of its command before the restore",
    "not executed yet: before the restore it was other",
    "it had succeeded before the restore",
    "its row was lost",
]
"""They are written out, so that a reworded constant cannot hide a phrase that earlier releases have stored."""


class WordedWalk(RepairWalk):
    """The random choices do not depend on ``words``, in which ``<id>`` stands for the command's id."""

    def __init__(self, seed, level, words, encoded):
        super().__init__(seed)
        self.machine.level_raised(level, 0)
        self.words, self.encoded = words, encoded

    def made(self):
        chance, commands = self.random, self.machine.commands
        if chance.random() < 0.85 or not commands:
            return self._worded(super().made())
        each = commands[chance.choice(list(commands))]
        name, result = each.operation_id, self.words.encode()
        successor = Command(replacement_id(name), each.resource, each.effect, each.lane, b"3")
        late = Late([LateRow(name, each.lane_position, max(each.attempt, 1), result)])
        return chance.choice([Replace(encode(successor), name, True, 1), late, Dismiss(name, self.words)])

    def _worded(self, entry):
        if isinstance(entry, Command):
            return entry._replace(operation_id=f"{self.words} {entry.operation_id}")
        if isinstance(entry, Outcome):
            return entry._replace(rows=[self._worded_row(row) for row in entry.rows])
        if isinstance(entry, Resolve):
            entry = entry._replace(result=self.words.encode())
        if isinstance(entry, (Cancel, Redrive, Resolve, Discard, Retry, Redo, Abandon)):
            return entry._replace(note=self.words.replace("<id>", getattr(entry, "operation_id", "")))
        return entry

    def _worded_row(self, row):
        command = self.machine.by_index.get(row.index)
        words = self.words.replace("<id>", command.operation_id if command else "")
        return row._replace(error=words) if row.verdict else row._replace(result=words.encode())
