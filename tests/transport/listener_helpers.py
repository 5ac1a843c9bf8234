"""A fake node with tight limits, for tests of the client port."""

from typing import Any

from fencepost.outbox.requests import SubmitRequest
from fencepost.raft.core.messages import PreVote
from fencepost.transport import listener
from fencepost.transport.wire import codec
from fencepost.transport.wire.framing import FrameDecoder, encode_frame
from fencepost.transport.wire.handshake import hello_of_client

from ..damage import flipped
from .world import FakeNode, Lines

HELLO = codec.encode_hello(hello_of_client())


def bodies(data: bytes) -> list[Any]:
    return [codec.decode_body(t, b) for t, b in FrameDecoder(1 << 26).feed(data)]


class LimitedNode(FakeNode):
    """A node with tight limits that records its log."""

    def __init__(self, **limits: Any) -> None:
        self.lines = Lines()
        self.limits = {"sweep_s": 0.02, "log": self.lines, **limits}
        super().__init__()

    def make_listener(self, listen: str, **limits: Any) -> listener.ClientListener:
        return super().make_listener(listen, **{**self.limits, **limits})


STRANGERS = {
    "four bytes of ones": b"\xff\xff\xff\xff",
    "HTTP": b"GET / HTTP/1.1\r\nHost: x\r\n\r\n",
    "TLS": b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03",
    "length bomb": b"FP\x01\x01\x00\x00\x00\x00\xff\xff\xff\xff\x00\x00\x00\x00",
    "bad checksum": flipped(HELLO, -1),
    "unknown type": encode_frame(99, b""),
    "deep nesting": encode_frame(1, b"\x81\xa1k" * 5_000),
    "a request before the handshake": codec.encode_call(1, "status", {}),
    "a ping before the handshake": codec.encode_ping(1),
    "a pong before the handshake": codec.encode_pong(1),
    "a message of a peer": HELLO + codec.encode_message(PreVote(1, 1, 1, 1)),
    "a second hello": HELLO + HELLO,
    "half a frame after the handshake": HELLO + codec.encode_ping(1) + b"FQ",
}


async def connections_of(node: FakeNode) -> list[Any]:
    """The connections whose submissions the node has seen."""
    seen: list[Any] = []
    submit = node.submit

    def spy(connection: Any, requests: list[SubmitRequest]) -> None:
        seen.append(connection)
        submit(connection, requests)

    node.submit = spy
    await node.changes.until(lambda: seen)
    return seen
