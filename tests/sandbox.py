"""Runs a command that may open no netlink socket, as under systemd's ``RestrictAddressFamilies``. See seccomp(2)."""

import ctypes
import errno
import os
import socket
import struct
import sys

WITHOUT_NETLINK = (sys.executable, "-I", __file__)
"""The words to put before a command."""

_SOCKET_CALLS = {"x86_64": 41, "aarch64": 198}
_LOAD, _JUMP_IF_EQUAL, _RETURN = 0x20, 0x15, 0x06
_CALL_OFFSET, _FIRST_ARGUMENT_OFFSET = 0, 16
_ALLOW, _FAIL = 0x7FFF0000, 0x00050000
_SET_NO_NEW_PRIVILEGES, _SET_SECCOMP, _FILTER_MODE = 38, 22, 2


def _forbid_netlink():
    instructions = [
        (_LOAD, 0, 0, _CALL_OFFSET),
        (_JUMP_IF_EQUAL, 0, 2, _SOCKET_CALLS[os.uname().machine]),
        (_LOAD, 0, 0, _FIRST_ARGUMENT_OFFSET),
        (_JUMP_IF_EQUAL, 1, 0, socket.AF_NETLINK),
        (_RETURN, 0, 0, _ALLOW),
        (_RETURN, 0, 0, _FAIL | errno.EAFNOSUPPORT),
    ]
    packed = ctypes.c_char_p(b"".join(struct.pack("HBBI", *each) for each in instructions))
    header = struct.pack("HP", len(instructions), ctypes.cast(packed, ctypes.c_void_p).value)
    prctl = ctypes.CDLL(None).prctl
    if prctl(_SET_NO_NEW_PRIVILEGES, 1, 0, 0, 0) or prctl(_SET_SECCOMP, _FILTER_MODE, header, 0, 0):
        sys.exit("the kernel has refused the filter")


if __name__ == "__main__":
    _forbid_netlink()
    os.execvp(sys.argv[1], sys.argv[1:])
