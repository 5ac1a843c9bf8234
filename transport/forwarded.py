"""Serves the requests that another node forwards to the peer port.

The connection is treated like one to the client port: the same gate authenticates, authorizes and audits its caller,
and it has the same limits. So it takes none of the room that the peer port keeps for Raft.
"""

from ..base.errors import Busy
from .descriptors import ceiling
from .listener import ClientConnection
from .wire.codec import Hello
from .wire.handshake import check_forwarding_hello, is_for_another

NODE_CONNECTIONS_EXTRA = 64
"""Connections that carry a node's own requests may exceed the client port's connection limit by this many."""


class ForwardedConnection(ClientConnection):
    def take_over(self, hello: Hello) -> None:
        # A follower's own program must be able to write even if clients have used up the leader's connections.
        self.extra_room = 0 if is_for_another(hello) else NODE_CONNECTIONS_EXTRA

    def _check(self, hello: Hello) -> None:
        # The certificate comes first, because the other checks reveal the cluster id in errors.
        if (tls := self._listener.tls) is not None and self.encrypted:
            tls.check_node(self.certificate, hello.node_id)
        super()._check(hello)
        check_forwarding_hello(self._listener.node, hello)
        if not self.extra_room and self.fileno() >= ceiling(self._listener.kind):
            raise Busy(
                "too many connections for the server's limit of open files",
                next_step="use fewer connections, or raise the server's limit (ulimit -n, LimitNOFILE)",
            )
