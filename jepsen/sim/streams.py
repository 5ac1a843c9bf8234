"""Independent random streams from one seed, so that removing a fault does not change the workload or disk timing."""

import hashlib
from random import Random


def stream(seed: int, purpose: str) -> Random:
    return Random(int.from_bytes(hashlib.blake2b(f"{seed}/{purpose}".encode(), digest_size=16).digest()))
