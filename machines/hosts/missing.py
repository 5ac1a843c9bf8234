"""Keeps a node without the application's state machine from leading, snapshotting or backing up that machine.

Such a node stops before it applies the application's first command, so it never has a state that lacks one. Until that
command, nodes with and without the machine work together, which lets a running cluster gain one by a rolling restart.
"""

from collections.abc import Iterable, Mapping
from itertools import chain

from ...api.cluster import TransferLeader
from ...api.handlers.transfer import TransferCalls
from ...api.proposals.envelope import SNAPSHOT_MAGIC, decode_envelope, proposal_in, unwrap
from ...base.errors import StateMachineMissing
from ...raft.core.entry import Entry
from ...raft.core.events import Role
from ...raft.core.quorum import VoteResult, vote_result
from ...raft.core.step import Raft
from ...raft.node.apply.plain_log import PlainLog


class NoApplication(PlainLog):
    """Takes the place of the application's state machine in a node that has none."""

    def apply(self, entry: Entry) -> bytes:
        if decode_envelope(proposal_in(entry.data)) is not None:
            raise _missing(f"entry {entry.index} is a proposal for")
        return super().apply(entry)

    @staticmethod
    def prepare(chunks: Iterable[bytes]) -> int:
        reading = iter(chunks)
        first = next(reading, b"")
        if first.startswith(SNAPSHOT_MAGIC):
            raise _missing("the snapshot holds the state of")
        return PlainLog.prepare(chain((first,), reading))


def _missing(what: str) -> StateMachineMissing:
    return StateMachineMissing(
        f"{what} an application's state machine, which this node does not have",
        next_step="run this node in the application's own program, as Node(settings, machine), or add [log] to its "
        "file if the others have it; its data is unharmed",
    )


class ProposalGuard:
    """Lets the application's commands into the log only if the leader and a majority have its state machine.

    Otherwise one program that joined by mistake could stop all other nodes with one command. ``peers`` says for each
    peer that has connected whether it has a machine.
    """

    def __init__(self, raft: Raft, transfers: TransferCalls, has_machine: bool, peers: Mapping[str, bool]) -> None:
        self._raft = raft
        self._transfers = transfers
        self._has_machine = has_machine
        self._peers = peers
        self._handing_over = False

    def admits(self, data: bytes) -> bool:
        """Whether to propose ``data`` here, and not at the next leader. Raises :class:`StateMachineMissing`."""
        raft = self._raft
        if self._has_machine and all(self._peers.values()):
            return True
        if raft.role is not Role.LEADER:
            return True
        # Hand over even for a proposal of plain bytes, because a client sends those until it has learned of a machine.
        if self.hands_over():
            return False
        entry, _ = unwrap(data)  # Unwrap it, because a leader without the machine has not done so.
        if decode_envelope(proposal_in(entry)) is not None and not self._majority_has_machine():
            machines = self._machines()
            if lacking := [node for node in raft.configuration.members if machines.get(node) is False]:
                raise StateMachineMissing(
                    f"a majority of the voters must run with the state machine, and these do not: {', '.join(lacking)}",
                    next_step="fencepost explain STATE_MACHINE_MISSING",
                )
            return self._has_machine
        return True

    def hands_over(self) -> bool:
        """Whether this leader lacks the machine that a majority has. If so, it transfers its leadership."""
        if self._has_machine or not any(self._peers.values()) or not self._majority_has_machine():
            return False
        if not self._handing_over:
            raft = self._raft
            able = [node for node in raft.configuration.voters if self._peers.get(node)]
            self._handing_over = True
            target = max(able, key=lambda node: raft.progress[node].contact_at)
            self._transfers.transfer_leader(TransferLeader(target), self._transfer_ended)
        return True

    def _machines(self) -> dict[str, bool]:
        return {**self._peers, self._raft.node_id: self._has_machine}

    def _majority_has_machine(self) -> bool:
        return vote_result(self._raft.configuration, self._machines()) is VoteResult.WON

    def _transfer_ended(self, body: object, error: BaseException | None) -> None:
        self._handing_over = False
