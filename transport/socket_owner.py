"""Asks Linux which user owns the other end of a TCP connection on this machine. See sock_diag(7) and proc_net(5)."""

import errno
import socket
import struct
from contextlib import suppress
from functools import cache
from pathlib import Path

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
_MAPPED = bytes(10) + b"\xff\xff"
"""What precedes an IPv4 address in a socket of IPv6."""


def owner_of(remote: Endpoint, own: Endpoint) -> int | None:
    """The user whose socket at ``remote`` is connected to ``own``; None if no process here holds such a socket.

    Raises :class:`OSError` if the system does not say.
    """
    # Netlink looks up one socket. Reading the tables takes hundreds of times as long, but sandboxes allow it.
    state, user, inode = (_ask_netlink if _has_netlink() else _read_tables)(remote, own)
    # A closed socket has no inode, and is reported as root's. Once it is gone, a listener on its port is reported.
    return user if inode and state != _LISTENING else None


@cache
def overflow_user() -> int | None:
    """The id that stands for every user whom this process's user namespace does not map; None if it maps them all."""
    with suppress(FileNotFoundError, PermissionError):  # A sandbox may hide either file.
        if Path("/proc/self/uid_map").read_text().split() == ["0", "0", str(2**32 - 1)]:
            return None
        return int(Path("/proc/sys/kernel/overflowuid").read_text())
    return 65534


@cache
def _has_netlink() -> bool:
    """Raises :class:`OSError` if that cannot be found out just now."""
    try:
        # A kernel without the module says that there is no such socket, so only one that exists can show it.
        with socket.create_server(("127.0.0.1", 0)) as known:
            return _ask_netlink(known.getsockname(), ("0.0.0.0", 0))[0] == _LISTENING
    except OSError as error:
        if error.errno in (*_EXHAUSTED, errno.EADDRINUSE):
            raise
        return False


def _ask_netlink(source: Endpoint, destination: Endpoint) -> tuple[int, int, int]:
    ports, addresses = _PORTS.pack(source[1], destination[1]), (_packed(source), _packed(destination))
    family = socket.AF_INET if len(addresses[0]) == 4 else socket.AF_INET6
    with socket.socket(socket.AF_NETLINK, socket.SOCK_DGRAM, _NETLINK_SOCK_DIAG) as kernel:
        kernel.send(
            _REQUEST.pack(
                _REQUEST.size, _SOCK_DIAG_BY_FAMILY, 1, family, socket.IPPROTO_TCP, ports, *addresses, _NO_COOKIE
            )
        )
        reply = kernel.recv(1024, socket.MSG_DONTWAIT)  # The kernel has answered before `send` returns.
    kind, state, user, inode = _REPLY.unpack_from(reply.ljust(_REPLY.size))
    return (state, user, inode) if kind == _SOCK_DIAG_BY_FAMILY else (0, 0, 0)


def _read_tables(source: Endpoint, destination: Endpoint) -> tuple[int, int, int]:
    # A caller may reach an address of IPv4 from a socket of either family.
    for table, prefix in ("tcp", b""), ("tcp6", _MAPPED):
        wanted = f": {_listed(source, prefix)} {_listed(destination, prefix)} "
        with open(f"/proc/self/net/{table}") as lines:  # Unlike /proc/net, this path survives ProcSubset=pid.
            for fields in (line.split() for line in lines if wanted in line):
                return int(fields[3], 16), int(fields[7]), int(fields[9])
    return 0, 0, 0


def _listed(end: Endpoint, prefix: bytes) -> str:
    """The endpoint as the tables print it: the address in words of the machine's byte order, and the port."""
    words = memoryview((prefix + _packed(end))[-16:]).cast("I")
    return "".join(f"{word:08X}" for word in words) + f":{end[1]:04X}"


def _packed(end: Endpoint) -> bytes:
    host = end[0].removeprefix("::ffff:")
    return socket.inet_pton(socket.AF_INET6 if ":" in host else socket.AF_INET, host)
