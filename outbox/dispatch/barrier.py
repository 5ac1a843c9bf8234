"""The no-op barrier: a new leader does nothing outside the log until it has applied the first entry of its own term.

An elected leader has every committed entry in its log, but it does not know yet which of its entries are committed.
Raft never commits an entry of an earlier term by counting copies, so each leader begins its term with a no-op. When
that entry commits, so does everything before it, and whatever else an earlier leader has written can never commit.

Until the leader has applied its no-op, its state may therefore lack outcomes, cancellations and pauses that clients
have already been told about. If it acted on that state, it could execute a command that has succeeded or was cancelled.
A leader that has lost its majority right after the election never passes the barrier, and so it claims no resource.
"""


class NoOpBarrier:
    """Belongs to one term of leadership. Once it is passed, it stays so."""

    def __init__(self, no_op_index: int) -> None:
        self._no_op_index = no_op_index
        self.is_passed = False

    def note_applied(self, index: int) -> None:
        self.is_passed = index >= self._no_op_index
