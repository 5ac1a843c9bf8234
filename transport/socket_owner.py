"""Asks Linux which user owns the other end of a TCP connection on this machine. See sock_diag(7)."""

import errno
import socket
import struct
import sys
from functools import cache

Endpoint = tuple[str, int]

_NETLINK_SOCK_DIAG = 4
_SOCK_DIAG_BY_FAMILY = 20
_LISTENING = 10
_NO_COOKIE = b"\xff" * 8
_REQUEST = struct.Struct("=IHH8xBB2x4x4s16s16s4x8s")
"""Length, type and flags of the message; family, protocol, ports, the two addresses and the cookie of the socket."""
_REPLY = struct.Struct("=4xH10xxB62xII")
"""The type of the message, and the socket's state, user and inode."""
_PORTS = struct.Struct("!HH")
_EXHAUSTED = (errno.EMFILE, errno.ENFILE, errno.ENOMEM, errno.ENOBUFS)


def owner_of(remote: Endpoint, own: Endpoint) -> int | None:
    """The user whose socket at ``remote`` is connected to ``own``; None if no process here holds such a socket.

    Raises :class:`OSError`.
    """
    state, user, inode = _describe(remote, own)
    # A closed socket has no inode, and is reported as root's. Once it is gone, a listener on its port is reported.
    return user if inode and state != _LISTENING else None


@cache
def knows_owners() -> bool:
    """Whether this system answers :func:`owner_of`. Raises :class:`OSError` if that cannot be found out just now."""
    try:
        # A kernel without the module says that there is no such socket, so only one that exists can show it.
        with socket.create_server(("127.0.0.1", 0)) as known:
            return sys.platform == "linux" and _describe(known.getsockname(), ("0.0.0.0", 0))[0] == _LISTENING
    except OSError as error:
        if error.errno in (*_EXHAUSTED, errno.EADDRINUSE):
            raise
        return False


def _describe(source: Endpoint, destination: Endpoint) -> tuple[int, int, int]:
    hosts = [host.removeprefix("::ffff:") for host in (source[0], destination[0])]
    family = socket.AF_INET6 if ":" in hosts[0] else socket.AF_INET
    ports, addresses = _PORTS.pack(source[1], destination[1]), [socket.inet_pton(family, host) for host in hosts]
    with socket.socket(socket.AF_NETLINK, socket.SOCK_DGRAM, _NETLINK_SOCK_DIAG) as kernel:
        kernel.send(
            _REQUEST.pack(
                _REQUEST.size, _SOCK_DIAG_BY_FAMILY, 1, family, socket.IPPROTO_TCP, ports, *addresses, _NO_COOKIE
            )
        )
        reply = kernel.recv(1024, socket.MSG_DONTWAIT)  # The kernel has answered before `send` returns.
    kind, state, user, inode = _REPLY.unpack_from(reply.ljust(_REPLY.size))
    return (state, user, inode) if kind == _SOCK_DIAG_BY_FAMILY else (0, 0, 0)
