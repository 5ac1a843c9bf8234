"""Hands a connected socket to the event loop."""

import asyncio
import socket
from collections.abc import Iterator
from contextlib import contextmanager


@contextmanager
def handing_over(connected: socket.socket) -> Iterator[None]:
    """Put this around a call that makes a transport of the socket.

    If that call is cancelled, uvloop before 0.23 closes the descriptor without telling the socket object. The garbage
    collector would later close the same number again, when it may belong to another connection or to a file of the log.
    """
    is_uvloop = any(each.__module__.startswith("uvloop") for each in type(asyncio.get_running_loop()).__mro__)
    try:
        yield
    except BaseException:
        if is_uvloop:
            connected.detach()
        raise
