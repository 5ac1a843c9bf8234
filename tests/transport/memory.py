"""An in-memory Transport for tests, with links that can be cut.

Messages move only when the test calls :meth:`MemoryNetwork.deliver`. They stay in order for each pair of nodes, and the
test decides the order between pairs.
"""

from collections import deque

from fencepost.raft.core.messages import Message
from fencepost.raft.ports import PeerHandler


class MemoryTransport:
    """One node's end (:class:`fencepost.raft.ports.Transport`)."""

    def __init__(self, network: MemoryNetwork, node_id: str) -> None:
        self._network = network
        self._node_id = node_id

    def send(self, to: str, message: Message) -> None:
        """Never blocks. Drops the message if the link is cut, the peer is unknown, or the queue is full."""
        self._network.put(self._node_id, to, message)


class MemoryNetwork:
    """The nodes of a cluster, and the messages in transit between them."""

    def __init__(self, *, under_way_max: int = 1024) -> None:
        self._under_way_max = under_way_max
        self._handlers: dict[str, PeerHandler] = {}
        self._queues: dict[tuple[str, str], deque[Message]] = {}
        self._cut: set[tuple[str, str]] = set()
        self._broken: deque[tuple[str, str]] = deque()
        self.dropped = 0

    def attach(self, node_id: str, handler: PeerHandler) -> MemoryTransport:
        self._handlers[node_id] = handler
        return MemoryTransport(self, node_id)

    def put(self, source: str, to: str, message: Message) -> None:
        if to not in self._handlers or to == source or (source, to) in self._cut:
            self.dropped += 1
            return
        queue = self._queues.setdefault((source, to), deque())
        if len(queue) >= self._under_way_max:
            self.dropped += len(queue) + 1
            queue.clear()
            self._broken.append((source, to))
            return
        queue.append(message)

    def cut(self, one: str, other: str) -> None:
        """Break the link both ways. Messages in transit are lost, and both ends are notified."""
        for pair in ((one, other), (other, one)):
            if pair not in self._cut:
                self._cut.add(pair)
                self.dropped += len(self._queues.pop(pair, ()))
                self._broken.append(pair)

    def heal(self, one: str, other: str) -> None:
        self._cut -= {(one, other), (other, one)}

    @property
    def under_way(self) -> list[tuple[str, str]]:
        """The pairs of nodes with a message in transit, in the order of their first messages."""
        return [pair for pair, queue in self._queues.items() if queue]

    def deliver_one(self, source: str, to: str) -> None:
        """Hand over the oldest message from ``source`` to ``to``."""
        self._handlers[to].receive(source, self._queues[source, to].popleft())

    def deliver(self) -> int:
        """Deliver all messages now in transit, and report broken links. Returns the number of deliveries.

        Messages that a receiver sends meanwhile stay in transit.
        """
        count = 0
        while self._broken:
            source, to = self._broken.popleft()
            self._handlers[source].unreachable(to)
            count += 1
        for pair, waiting in [(pair, len(queue)) for pair, queue in self._queues.items()]:
            for _ in range(waiting):
                if self._queues.get(pair):
                    self.deliver_one(*pair)
                    count += 1
        return count
