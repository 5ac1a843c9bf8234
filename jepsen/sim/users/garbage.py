"""Requests from a client that does not follow the protocol."""

from random import Random
from typing import Any

from ....api.proposals import envelope
from ....base.errors import UnknownEntry
from ....base.token import FencingToken
from ....outbox.state.codec import Activation, Cancel, Command, Retention, decode, encode

_VALUES: tuple[Any, ...] = (
    None,
    "",
    "x",
    "\x00",
    -1,
    0,
    1 << 63,
    1e300,
    float("nan"),
    True,
    b"\xff",
    [],
    [[]],
    {},
    {"": None},
)
_PARAMETERS = ("id", "note", "as", "result", "timeout_s", "limit", "after_index", "state", "states", "consistency")
_TOKEN = FencingToken(9, 9)


def damaged(data: bytes, random: Random) -> bytes:
    """``data`` cut off, with one byte changed, or with a random end. Damage near the start is the most likely."""
    at = min(random.randrange(len(data)), random.choice((1, 3, 4, 8, len(data))))
    start = data[:at]
    return random.choice((start, start + random.randbytes(1) + data[at + 1 :], start + random.randbytes(8)))


def submission(random: Random) -> bytes:
    """Bytes that a node must refuse as a submission: a damaged command, or an entry that only leaders may write."""
    if random.random() < 0.3:
        return encode(random.choice((Cancel("x", _TOKEN, True, ""), Activation("x", _TOKEN, "x", "x"), Retention(1))))
    while True:
        data = damaged(encode(Command("garbage", "ledger", "credit", "", b"{}")), random)
        try:
            if not isinstance(decode(data), Command):
                return data
        except UnknownEntry, UnicodeDecodeError:
            return data


def proposal(random: Random) -> bytes:
    """A proposal for an embedded state machine with a damaged header, command or retention."""
    limits = envelope.ProposalRetention(*(random.choice((-1, 0, 1 << 62)) for _ in range(3)))
    command = random.choice((b"\xa1x", b"", b"\xc1", b"\x01", b"\xa1\xff", b"\x91" * 2000))
    data = envelope.encode_envelope(envelope.Envelope(f"garbage-{random.getrandbits(32)}", limits, command))
    return damaged(data, random) if random.random() < 0.6 else data


def parameters(random: Random) -> dict[str, Any]:
    """Parameters of a call, with the usual names and values of any type."""
    return {name: random.choice(_VALUES) for name in random.sample(_PARAMETERS, 4)}
