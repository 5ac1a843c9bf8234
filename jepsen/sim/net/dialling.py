"""Connection management: dialling with backoff, handshakes and failure detection.

To save events no pings are sent. A fault on a link schedules the moment at which they would time out.

Timers are never cancelled. Each carries the link's ``epoch`` or ``attempt`` counter from when it was set, and does
nothing if that counter has since changed. Otherwise an old timeout could close a newer connection.
"""

from random import Random

from ....base.errors import FencepostError
from ....transport.wire.codec import Hello, Welcome
from .link import Link
lazy from .network import Network
lazy from .transport import SimTransport


class Dialling:
    def __init__(self, network: Network, chance: Random) -> None:
        self._network = network
        self._outside = network.outside
        self._chance = chance

    # -- processes and peers ------------------------------------------------------------------------

    def joined(self, transport: SimTransport) -> None:
        """Record that a process has started listening for connections."""
        network = self._network
        network.running[transport.name] = transport
        for link in list(network.links.values()):
            if link.to == transport.name and link.up:
                # The sender has not noticed that its peer restarted, so the new process resets the old connection.
                self._outside.call_after_ns(self.latency_ns(), self._reset, link, link.epoch)

    def begin(self, link: Link, transport: SimTransport) -> None:
        """Start dialling a peer."""
        link.dialled_by = transport
        link.lender = None
        link.up = link.dialling = False
        link.epoch += 1
        link.attempt += 1
        link.backoff_ns = 0
        self._outside.call_after_ns(0, self._dial, link, link.attempt)

    def hang_up(self, link: Link, transport: SimTransport) -> None:
        """Stop dialling a peer. If the peer has its own connection to this node, sending switches to that connection
        and the messages in flight are lost. Otherwise they still arrive.
        """
        if link.up:
            transport.loop.call_soon(transport.handler.unreachable, link.to)
        link.dialled_by = None
        link.up = False
        link.attempt += 1
        self._take_back(link)
        arrived = self._network.links.get((link.to, link.source))
        if arrived is not None and arrived.up and arrived.dialled_by is not None and arrived.reached is transport:
            # From now on, send on the connection that the peer dialled. The condition above ensures that it leads to
            # this node's current process.
            self._lend(arrived, arrived.dialled_by, transport)

    # -- replying on incoming connections -----------------------------------------------------------

    def _lend(self, link: Link, sender: SimTransport, receiver: SimTransport) -> None:
        """Let a node that does not dial its peer reply on the incoming connection."""
        back = self._network.link(link.to, link.source)
        if back.dialled_by is None and self._network.running.get(receiver.name) is receiver:
            back.lender = link
            self._connect(back, sender)

    def _take_back(self, link: Link) -> None:
        back = self._network.links.get((link.to, link.source))
        if back is not None and back.lender is link:
            back.lender = None
            back.up = False
            back.epoch += 1
            receiver = link.reached
            if receiver is not None:
                receiver.loop.call_soon(receiver.handler.unreachable, link.source)

    def left(self, transport: SimTransport, *, told: bool) -> None:
        """Record that a process has ended. With ``told``, its peers see their connections reset. Otherwise the
        connections time out.
        """
        network = self._network
        if network.running.get(transport.name) is transport:
            del network.running[transport.name]
        for link in list(network.links.values()):
            if link.dialled_by is transport:
                link.dialled_by = None
                link.attempt += 1
                self.broke(link, link.cause)
            elif link.to == transport.name and link.up:
                if told:
                    self._outside.call_after_ns(self.latency_ns(), self._reset, link, link.epoch)
                else:
                    self._suspect_link(link)

    def stopped(self, name: str) -> None:
        """A process was paused. It answers no pings, so its peers' connections to it will time out."""
        for link in self._network.links.values():
            if link.to == name and link.up:
                self._suspect_link(link)

    # -- losing a connection ------------------------------------------------------------------------

    def broke(self, link: Link, cause: str) -> None:
        """Close a connection, notify the sender and redial. If the link was replying on a connection that the peer
        dialled, the peer loses that connection too.
        """
        if link.lender is not None:
            link = link.lender
        link.up = False
        link.epoch += 1
        link.stream = None
        link.cause = cause
        self._take_back(link)
        sender = link.dialled_by
        if sender is None:
            return
        sender.loop.call_soon(sender.handler.unreachable, link.to)
        link.attempt += 1
        self._redial(link)

    def suspect(self, source: str, to: str) -> None:
        """Start the ping timeouts after a link is cut. A cut in one direction affects both connections between the two
        nodes: one loses its pings, and the other loses the replies to its pings.
        """
        self._suspect_link(self._network.link(source, to))
        self._suspect_link(self._network.link(to, source))

    def _suspect_link(self, link: Link) -> None:
        timeout_ns = self._network.settings.ping_timeout_ns
        if link.lender is not None:
            link = link.lender
        if timeout_ns and link.up:
            after_ns = self._chance.randint(timeout_ns, timeout_ns + timeout_ns // 4)
            self._outside.call_after_ns(after_ns, self._pings_unanswered, link, link.epoch)

    def suspect_stuck(self, link: Link) -> None:
        """Start the ping timeout of a corrupted connection, whose receiver may be waiting for bytes that never come."""
        self._outside.call_after_ns(
            self._network.settings.ping_timeout_ns or 2_000_000_000, self._stuck, link, link.epoch
        )

    def _pings_unanswered(self, link: Link, epoch: int) -> None:
        if link.epoch == epoch and link.up and not self._passes(link):
            self.broke(link, "ping timeout")

    def _stuck(self, link: Link, epoch: int) -> None:
        if link.epoch == epoch and link.up and link.stream is not None:
            self.broke(link, "ping timeout")

    def heard_again(self, link: Link) -> None:
        """Called when a half-open link delivers again. Resets the connection if the receiving process has ended
        meanwhile.
        """
        if link.up and link.reached is not self._network.running.get(link.to):
            self._outside.call_after_ns(self.latency_ns(), self._reset, link, link.epoch)

    def _reset(self, link: Link, epoch: int) -> None:
        if link.epoch == epoch and link.up and not link.half_open:
            self.broke(link, "connection reset")

    def _passes(self, link: Link) -> bool:
        """Whether both directions are open and the receiving process is running."""
        back = self._network.link(link.to, link.source)
        receiver = self._network.running.get(link.to)
        return (
            receiver is not None
            and (link.reached is None or link.reached is receiver)
            and not receiver.process.paused
            and not link.blocked
            and not back.blocked
        )

    # -- connecting ---------------------------------------------------------------------------------

    def latency_ns(self) -> int:
        settings = self._network.settings
        return settings.delay_min_ns + self._chance.randint(0, settings.delay_spread_ns)

    def _redial(self, link: Link) -> None:
        settings = self._network.settings
        link.backoff_ns = min(max(2 * link.backoff_ns, settings.backoff_min_ns), settings.backoff_max_ns)
        after_ns = self._chance.randint(link.backoff_ns // 2, link.backoff_ns)
        self._outside.call_after_ns(after_ns, self._dial, link, link.attempt)

    def _dial(self, link: Link, attempt: int) -> None:
        sender = link.dialled_by
        if attempt != link.attempt or sender is None or link.up:
            return
        link.attempt += 1
        link.reached = None
        receiver = self._network.running.get(link.to)
        back = self._network.link(link.to, link.source)
        if receiver is None or link.blocked or back.blocked:
            if not link.blocked and not back.blocked:
                sender.loop.call_soon(self._refused, sender, back)
            self._redial(link)
            return
        self._outside.call_after_ns(self._network.settings.connect_timeout_ns, self._timed_out, link, link.attempt)
        link.dialling = True
        hello = sender.identities.hello_to(link.to)
        receiver.loop.call_after_ns(self.latency_ns(), self._greet, link, link.attempt, receiver, hello)

    @staticmethod
    def _refused(sender: SimTransport, back: Link) -> None:
        if not back.up:
            sender.handler.peer_down(back.source)

    def _timed_out(self, link: Link, attempt: int) -> None:
        if attempt == link.attempt and not link.up and link.dialled_by is not None:
            link.attempt += 1
            link.dialling = False
            self._redial(link)

    def _greet(self, link: Link, attempt: int, receiver: SimTransport, hello: Hello) -> None:
        """The accepting side of the handshake."""
        answer: Welcome | FencepostError
        try:
            answer = receiver.greeted(hello)
        except FencepostError as error:
            answer = error
        else:
            self._skip_backoff(self._network.link(link.to, link.source))
        sender = link.dialled_by
        if attempt == link.attempt and sender is not None and not link.blocked:
            sender.loop.call_after_ns(self.latency_ns(), self._answered, link, attempt, receiver, answer)

    def _skip_backoff(self, link: Link) -> None:
        """Redial a peer at once, without waiting for the backoff, because the peer has just dialled this node."""
        if link.dialled_by is not None and not link.up and not link.dialling:
            link.attempt += 1
            self._outside.call_after_ns(0, self._dial, link, link.attempt)

    def _answered(self, link: Link, attempt: int, receiver: SimTransport, answer: Welcome | FencepostError) -> None:
        """The dialling side of the handshake."""
        sender = link.dialled_by
        if attempt != link.attempt or sender is None:
            return
        link.attempt += 1
        link.dialling = False
        try:
            if isinstance(answer, FencepostError):
                sender.told(link.to, answer)
                raise answer
            sender.welcomed(link.to, answer)
        except FencepostError as error:
            link.cause = str(error)
            self._redial(link)
            return
        link.backoff_ns = 0
        link.cause = ""
        self._connect(link, receiver)
        self._lend(link, sender, receiver)
        if not self._passes(link):
            self._suspect_link(link)

    @staticmethod
    def _connect(link: Link, receiver: SimTransport) -> None:
        link.up = True
        link.epoch += 1
        link.reached = receiver
        link.loop = receiver.loop
        link.receive = receiver.handler.receive
        link.arrived_at_ns = 0
        link.stream = None
