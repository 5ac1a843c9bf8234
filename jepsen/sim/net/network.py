"""The network between nodes: delay, loss, duplication, corruption and partitions.

Message loss is silent. A broken connection is reported to the sender, as in the real transport.
"""

from collections.abc import Iterable, Sequence
from itertools import permutations
from random import Random

from ....base.errors import FrameInvalid
from ....raft.core.messages import Message
from ....testing.virtual.agenda import Handle
from ....testing.virtual.loop import SimLoop
from ....transport.wire.codec import encode_message
from ..settings import NetworkSettings, tail_delay_ns
from .bytestream import ByteStream, damaged, round_trip
from .dialling import Dialling
from .link import Link
lazy from ..observer import Hooks
lazy from .transport import SimTransport


class Network:
    def __init__(
        self, outside: SimLoop, chance: Random, hooks: Hooks, settings: NetworkSettings, names: Sequence[str]
    ) -> None:
        self.names = names
        """The names of all nodes. The list is shared with the world, which appends new nodes to it."""
        self.hooks = hooks
        self._stale_epoch = 0
        self.links: dict[tuple[str, str], Link] = {}
        self.counts = {"lost": 0, "copied": 0, "kept": 0, "damaged": 0, "encoded": 0, "refused": 0, "stale": 0}
        self.running: dict[str, SimTransport] = {}
        """The running process of each node."""
        self._agenda = outside.agenda
        self.outside = outside
        self._random = chance.random
        self._chance = chance
        self.settings = settings
        self.dialling = Dialling(self, chance)

    def link(self, source: str, to: str) -> Link:
        found = self.links.get((source, to))
        if found is None:
            found = self.links[source, to] = Link(source, to, self.outside, self.hooks.on_delivered)
        return found

    # -- faults -------------------------------------------------------------------------------------

    def cut(self, source: str, to: str) -> None:
        """Drop all messages in one direction, including those in flight."""
        link = self.link(source, to)
        if not link.blocked:
            link.blocked = True
            self.dialling.suspect(source, to)

    def mend(self, source: str, to: str) -> None:
        """Repair a link after ``cut`` or ``half_open``."""
        link = self.link(source, to)
        if link.half_open:
            self.dialling.heard_again(link)
        link.blocked = link.half_open = False

    def partition(self, *groups: Iterable[str]) -> None:
        """Connect only nodes that share a group.

        A node in two groups reaches both, and a node in no group is isolated.
        """
        members = [frozenset(group) for group in groups]
        for source, to in permutations(self.names, 2):
            if any(source in group and to in group for group in members):
                self.mend(source, to)
            else:
                self.cut(source, to)

    def isolate(self, name: str) -> None:
        for source, to in permutations(self.names, 2):
            if name in (source, to):
                self.cut(source, to)

    def heal(self) -> None:
        """Mend all links. Broken connections still have to be redialled."""
        for link in self.links.values():
            self.mend(link.source, link.to)

    def half_open(self, source: str, to: str) -> None:
        """Drop all messages in one direction while the connection stays up."""
        link = self.link(source, to)
        link.half_open = True

    def break_link(self, source: str, to: str) -> None:
        """Reset the connection: messages in flight are lost and the sender is notified."""
        link = self.link(source, to)
        if link.up:
            self.dialling.broke(link, "reset")

    # -- messages -----------------------------------------------------------------------------------

    def carry(self, link: Link, message: Message) -> None:
        """Send a message on a connection that is up."""
        if self.hooks.on_sent:
            self.hooks.call(self.hooks.on_sent, link.source, link.to, message)
        settings, counts = self.settings, self.counts
        if link.blocked or link.half_open or (settings.loss and self._random() < settings.loss):
            counts["lost"] += 1
            return
        if settings.stale and self._random() < settings.stale:
            counts["kept"] += 1
            after_ns = self._chance.randint(settings.stale_min_ns, settings.stale_max_ns)
            self.outside.call_after_ns(after_ns, self._deliver_stale, link, message, self._stale_epoch)
        if link.stream is not None:
            self._send_bytes(link, encode_message(message), message)
            return
        if settings.corruption and self._random() < settings.corruption:
            counts["damaged"] += 1
            link.stream = ByteStream()
            self.dialling.suspect_stuck(link)
            self._send_bytes(link, damaged(encode_message(message), self._chance), None)
            return
        self._deliver_later(link, message)
        if settings.duplication and self._random() < settings.duplication:
            counts["copied"] += 1
            self._deliver_later(link, message)

    def _deliver_later(self, link: Link, message: Message) -> None:
        drawn = self._random()  # One random number decides both the delay and whether the delay is unusually long.
        settings = self.settings
        usual = 1.0 - settings.tail - settings.encoded
        if drawn < usual:
            delay_ns = settings.delay_min_ns + int(drawn * settings.delay_spread_ns)
        elif drawn < usual + settings.encoded:
            self.counts["encoded"] += 1
            delay_ns, message = settings.delay_min_ns + settings.delay_spread_ns, round_trip(message)
        else:
            delay_ns = tail_delay_ns(settings, self._chance)
        arrives_ns = self._agenda.now_ns + delay_ns
        if settings.ordered:
            link.arrived_at_ns = arrives_ns = max(arrives_ns, link.arrived_at_ns)
        self._agenda.put(arrives_ns, Handle(link.loop, link.deliver, (link.epoch, message)))

    def forget_stale(self) -> None:
        """Drop the duplicate messages that are still waiting for delivery.

        This is for the loss of a cluster, after which the real transport's handshake would keep them out.
        """
        self._stale_epoch += 1

    def _deliver_stale(self, link: Link, message: Message, epoch: int) -> None:
        """Deliver an old duplicate, even if its connection has since closed."""
        receiver = self.running.get(link.to)
        if receiver is not None and not link.blocked and epoch == self._stale_epoch:
            self.counts["stale"] += 1
            receiver.loop.call_soon(self._receive_stale, receiver, link.source, message)

    def _receive_stale(self, receiver: SimTransport, source: str, message: Message) -> None:
        for hook in self.hooks.on_delivered:
            hook(source, receiver.name, message)
        receiver.handler.receive(source, message)

    # -- bytes --------------------------------------------------------------------------------------

    def _send_bytes(self, link: Link, data: bytes, message: Message | None) -> None:
        # Bytes arrive in order even if ``ordered`` is off.
        link.arrived_at_ns = arrives_ns = max(self._agenda.now_ns + self.dialling.latency_ns(), link.arrived_at_ns)
        self._agenda.put(arrives_ns, Handle(link.loop, self._read_bytes, (link, link.epoch, data, message)))

    def _read_bytes(self, link: Link, epoch: int, data: bytes, message: Message | None) -> None:
        if epoch != link.epoch or link.stream is None:
            return
        try:
            found = link.stream.feed(data, message)
        except FrameInvalid as error:
            self.counts["refused"] += 1
            self.dialling.broke(link, error.message)
            return
        for each in found:
            link.deliver(epoch, each)
