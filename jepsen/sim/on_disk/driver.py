"""The real host of a machine on disk, adapted to the simulated clients and checkers.

The files can be ahead of the applied index, or behind it. So each node also has a model that stays at that index. The
usual properties compare the model with the committed log, and ``MachineOnDisk`` compares the files with the model.
"""

import asyncio
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from typing import Any

from ....api.method import Request, method, serves
from ....api.proposals.envelope import decode_result
from ....base.errors import NotLeader
from ....base.principal import READ
from ....base.replies import Reply
from ....machines.applying.applier import Executed
from ....machines.applying.program import Policy
from ....machines.hosts.disk.host import DiskHost
from ....machines.hosts.disk.state import DiskApplier, DiskState
from ....machines.hosts.interface import Answer
from ....machines.hosts.staging import Staging
from ....raft.core.contents import Contents
from ....raft.core.entry import Entry
from ....raft.core.events import Role
from ....raft.reports import Consistency, Read
from ..application import FOR_REGISTERS, TEXT, is_delivery
from ..registers import Register
from .model import DiskModel
from .rows import enveloped
from .store import Store, Stored, newest_content
lazy from ..node import SimNode
lazy from ..world import World


@method("registers.view", READ)
class ViewRegister(Request[Register]):
    """A read that takes the way of ``Node.read_with_index``."""

    key: str
    consistency: Consistency


@dataclass
class _Query:
    function: Callable[..., Any]
    answer: asyncio.Future[Answer]
    with_index: bool = True
    installs: int = 0


class _Applier(DiskApplier[str, str]):
    def check_proposal(self, data: bytes) -> bytes:
        return data if data.startswith(FOR_REGISTERS) else super().check_proposal(data)

    def apply(self, entry: Entry, recalled: Executed | None = None) -> bytes:
        return super().apply(enveloped(entry), recalled)


class SimDriver(Staging):
    def __init__(self, node: SimNode, model: DiskModel, world: World) -> None:
        self._node = node
        self.model = model
        self.store = Store(node.host.disk, world.machine_version)
        self.unchecked: list[tuple[Entry, bytes, bytes]] = []
        """Applied entries, each with its result and with that of the model."""
        self.agreed_version = 1
        """The highest version that this node has been entitled to propose, which it may write somewhat later."""
        policy = Policy(on_error="abandon" if world.votes else "stop")
        self.state = DiskState(self.store, _Applier(self.store, TEXT, TEXT, policy))
        super().__init__(DiskHost(self.state))

    def apply(self, entry: Entry) -> bytes:
        result = super().apply(entry)
        self.unchecked.append((entry, result, self.model.apply(entry)))
        if is_delivery(entry):
            return result
        own = decode_result(result).result if entry.data.startswith(FOR_REGISTERS) else b""
        return own and TEXT.decode(own).encode()

    def before_turn_ends(self, now: int) -> None:
        super().before_turn_ends(now)
        raft, transport, own = self._loop.raft, self._node.transport, self.applier.program.version
        is_current = raft.role is Role.LEADER and self._loop.applier.last_applied >= raft.term_start_index
        if self.agreed_version == own or not is_current:
            return
        # Before its first command, a cluster waits for no absent member.
        others = set(raft.configuration.members) - {raft.node_id} if self.applier.applied else set()
        if all(map(transport.is_connected, others)):
            announced = [transport.identities.machine_versions.get(each) or 1 for each in others]
            self.agreed_version = max(self.agreed_version, min([own, *announced]))

    def snapshot(self) -> Iterable[bytes]:
        """Only checkers call this."""
        return self.model.snapshot()

    def prepare(self, chunks: Iterable[bytes]) -> Any:
        contents = Contents.of(chunks)
        volumes, body = list(contents.volumes), list(contents.body)
        return super().prepare(Contents(volumes, body)), self.model.prepare(Contents(volumes, body))

    def adopt(self, prepared: Any) -> None:
        own, (head, ids, rows) = prepared
        super().adopt(own)
        if head and not head.disk.whole:
            stored = Stored(newest_content(self._node.host.disk))
            rows = [row for row in stored.rows if row[0] <= head.disk.position.index]
        self.model.adopt((head, ids, rows))

    @serves(ViewRegister)
    def view(self, request: ViewRegister, reply: Reply[Register]) -> None:
        def answered(answer: asyncio.Future[Answer]) -> None:
            value, index, error = answer.result()
            found = Register(value, read=Read(request.consistency, index, None))
            if error or request.consistency is Consistency.STALE or not (voted := self.confirm(index, query.installs)):
                reply(found, error)
            else:
                refusal = NotLeader("the other nodes have not confirmed this node's state")
                voted.add_done_callback(lambda done: reply(found, None) if done.result() else reply(None, refusal))

        def run() -> None:
            query.installs = self.read(query)

        def confirmed(_: object, error: BaseException | None) -> None:
            if error is not None:
                reply(None, error)

        query = _Query(lambda values: values.get(request.key), self._node.process.loop.create_future())
        query.answer.add_done_callback(answered)
        self._node.service.reads.read(run, confirmed, request.consistency)
