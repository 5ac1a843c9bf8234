"""A fake node with TLS, and a connection that only performs the handshake."""

from fencepost import Client
from fencepost.base.principal import ANONYMOUS, Principal
from fencepost.transport.address import ThreadResolver
from fencepost.transport.dialling import OutgoingConnection, dial
from fencepost.transport.wire.handshake import hello_of_client, hello_to_peer

from .samples import local_node
from .world import DEADLINE_S, FakeNode


class TlsNode(FakeNode):
    """A fake node that also does the access check, and records the credentials of each connection."""

    def __init__(self, tls, **limits):
        super().__init__()
        self.seen = []
        self.listener = self.make_listener("127.0.0.1:0", tls=tls, gate=self, handshake_sweeps=1000, **limits)

    def authenticate(self, certificate, token, on_behalf_of):
        self.seen.append((certificate, token))
        return Principal("token", "known", ()) if certificate or token else ANONYMOUS

    def handler(self, principal, remote):
        return self

    def watch(self, principal, revoked):
        return lambda: None

    async def ask(self, credentials, **parameters):
        async with Client([self.address], credentials=credentials, connect_timeout_s=DEADLINE_S) as client:
            return (await client.call("echo", parameters))["parameters"]


class Greeter(OutgoingConnection):
    def received(self, frame_type, body):
        self.handshake(frame_type, body, lambda welcome: None)


async def greet(address, credentials, as_node=""):
    hello = hello_to_peer(local_node(as_node), "n1") if as_node else hello_of_client()
    return await dial(address, lambda: Greeter(hello, 1 << 20), ThreadResolver(), DEADLINE_S, credentials)
