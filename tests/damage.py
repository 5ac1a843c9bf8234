"""Corrupts data by flipping a bit. Overwriting a byte instead might write the value that it already had."""


def flipped(data: bytes, at: int) -> bytes:
    """Return ``data`` with the lowest bit of byte ``at`` flipped. A negative ``at`` counts from the end."""
    damaged = bytearray(data)
    damaged[at] ^= 1
    return bytes(damaged)
