"""Seeded mutations of valid input. An exception other than a refusal fails the test, even if only the loop sees it."""

import asyncio
import random
from contextlib import suppress
from operator import itemgetter

import msgpack
import pytest
from msgspec import structs

from fencepost.base.errors import FrameInvalid
from fencepost.transport.door import Door
from fencepost.transport.tls.contexts import Files
from fencepost.transport.tls.layer import ClientLayer
from fencepost.transport.tls.server import HandshakeQueue
from fencepost.transport.wire.codec import FrameType, decode_body, encode_hello
from fencepost.transport.wire.framing import HEADER_BYTES, FrameDecoder, encode_frame
from fencepost.transport.wire.handshake import hello_of_client, hello_to_peer

from ..certificates import Pki, client_hello
from ..peer_world import transport_of, until
from ..samples import BODIES, local_node
from ..world import FakeNode

pytestmark = pytest.mark.parametrize(("seed", "rounds"), [(0, 100), pytest.param(1, 1500, marks=pytest.mark.endure)])

ODD_VALUES = [None, True, -1, 0, 2**64 - 1, 1.5, "", "\0\n", "x" * 5000, b"\xff", [], {}, ["n2", "zz", ["peer"], 0]]
ODD_BYTES = [b"\x91" * 5000, b"\xdd\xff\xff\xff\xff", b"\xdb\xff\xff\xff\xff", b"\xa2\xff\xfe", b"\xc1", b"\xd6\xff"]


def mutated(rng, data):
    data = bytearray(data)
    for _ in range(rng.randint(1, 3)):
        at = rng.randint(0, len(data))
        data[at : at + rng.choice([0, 1, 1, 1, 8])] = rng.choice([b"", *[rng.randbytes(1)] * 3, rng.choice(ODD_BYTES)])
    return bytes(data)


def pieces(rng, data):
    while data:
        size = rng.choice([1, 7, 100, 10_000])
        yield data[:size]
        data = data[size:]


def odd_frame(rng):
    """Return a damaged frame. Most have a valid checksum, so that the damage reaches the body's decoder."""
    frame_type, _, frame = rng.choice(BODIES)
    return rng.choice([frame, mutated(rng, frame), *[encode_frame(frame_type, mutated(rng, frame[HEADER_BYTES:]))] * 4])


def odd_hello(rng, hello):
    fields = structs.asdict(hello)
    fields[rng.choice([*fields, "unknown"])] = rng.choice(ODD_VALUES)
    body = msgpack.packb(fields)
    nested = b"\x81\xa1x" + rng.choice(ODD_BYTES) + b"\0"
    return encode_frame(FrameType.HELLO, rng.choice([body, body, body, mutated(rng, body), nested]))


@pytest.mark.slow
def test_frames_decode_or_are_refused_however_the_stream_is_cut(seed, rounds):
    rng = random.Random(seed)
    for _ in range(20 * rounds):
        stream = odd_frame(rng) + odd_frame(rng)
        whole, cut = FrameDecoder(), FrameDecoder()
        frames = whole.feed(stream)
        assert frames == [frame for piece in pieces(rng, stream) if not cut.failure for frame in cut.feed(piece)]
        assert bool(whole.failure) == bool(cut.failure)
        for frame in frames:
            with suppress(FrameInvalid):
                decode_body(*frame)


class Socket(asyncio.Transport):
    def __init__(self, protocol):
        super().__init__({"peername": ("127.0.0.1", 1)})
        self.protocol, self.sent, self.closed = protocol, b"", False
        protocol.connection_made(self)

    def write(self, data):
        self.sent += data

    def close(self):
        self.closed = True

    def is_closing(self):
        return self.closed

    def ignore(self, *_, **__):
        return 0

    abort = close
    pause_reading = resume_reading = set_write_buffer_limits = get_write_buffer_size = ignore

    def take(self):
        sent, self.sent = self.sent, b""
        return sent

    async def receive(self, rng, data):
        for piece in pieces(rng, data):
            if not self.closed:
                self.protocol.data_received(piece)
                await until(lambda: not getattr(self.protocol, "_queued", False), "processed")


@pytest.mark.slow
@pytest.mark.parametrize("secure", [False, True], ids=["plain", "tls"])
async def test_mutated_handshakes_end_cleanly_and_cannot_bypass_tls(tmp_path, seed, rounds, secure):
    rng, pki, node = random.Random(seed), Pki(tmp_path), FakeNode()
    tls = pki.node() if secure else None
    anonymous, tls_hello = Files(pki.ca, None, None).context(server=False), client_hello(pki.ca)
    door = Door(insecure=True)  # The kernel knows nothing of these sockets, and only TLS shall keep them out.
    peers = transport_of(local_node("n1"), "127.0.0.1:0", {}, tls=tls, door=door)
    node.listener = node.make_listener("127.0.0.1:0", tls=tls, door=door)
    targets = [(node.listener, hello_of_client()), (peers._port, hello_to_peer(local_node("n2"), "n1"))]
    admitted = encrypted = 0
    await peers.start()
    async with node:
        for number in range(rounds):
            choose = rng.choice if number > 1 else itemgetter(0)  # Each port gets an undamaged hello first.
            port, hello = targets[number % 2]
            port._handshakes = HandshakeQueue(cpu_s=lambda: 0)
            server = Socket(port._protocol())
            (connection,) = port.connections
            data = choose([encode_hello(hello), odd_frame(rng), mutated(rng, tls_hello), *[odd_hello(rng, hello)] * 3])
            if secure and choose([True, False]):
                client = Socket(ClientLayer(asyncio.Protocol(), anonymous, "localhost"))
                for _ in range(2):  # The server may ask for a second hello, with another key share.
                    await server.receive(rng, client.take())
                    reply = server.take()
                    await client.receive(rng, choose([reply, reply, reply, mutated(rng, reply)]))
                client.protocol.write(data)
                data = choose([client.sent, client.sent, mutated(rng, client.sent)])
            await server.receive(rng, data)
            admitted, encrypted = admitted + connection.known, encrypted + connection.encrypted
            server.close()
            server.protocol.connection_lost(None)
    await peers.close()
    assert (bool(admitted), bool(encrypted)) == (not secure, secure)
