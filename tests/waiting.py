"""Polls in real time for a condition that offers no event to wait for.

``within_s`` only limits how long a failing test takes.
"""

import time
from functools import partial

from fencepost.testing.cluster.local import POLL_S, until

eventually_async = partial(until, within_s=30, what="the condition")


def eventually(look, *, within_s, what):
    """The same for a test without an event loop. ``look`` may start one."""
    deadline = time.monotonic() + within_s
    while not (seen := look()):
        assert time.monotonic() < deadline, f"{what}: not within {within_s} s; last seen: {seen!r}"
        time.sleep(POLL_S)
    return seen
