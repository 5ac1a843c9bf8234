"""Finds free ports for pages and examples that name fixed ones."""

import contextlib
import os
import random
import socket


def free_distance(ports: set[int]) -> int:
    """Return an offset by which all `ports` can be shifted to free ports.

    Each xdist worker has its own range of ports, which lies below the ports that test clusters use.
    """
    start = 3_000 + 2_000 * (int(os.environ.get("PYTEST_XDIST_WORKER", "gw0")[2:]) % 4)
    for distance in random.SystemRandom().sample(range(start, start + 700, 10), 50):
        with contextlib.ExitStack() as held:
            try:
                for port in ports:
                    held.enter_context(socket.create_server(("127.0.0.1", port + distance)))
            except OSError:
                continue
            return distance
    raise AssertionError(f"no room to move {sorted(ports)} to")
