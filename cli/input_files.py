"""Reads payload files and standard input as text, with a size limit. Input may be gzipped, in any Unicode encoding."""

from __future__ import annotations

import fcntl
import gzip
import io
import os
import select
import stat
import sys
import termios
import zlib
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from typing import IO, Any

from ..raft.core.errors import CommandInvalid
from ..raft.values import text_encoding
from .app import UsageProblem

RECORD_CHARACTERS_MAX = 16 << 20
"""The limit for a payload file or bulk record. It exceeds the payload limit to allow for spaces and other fields."""
TOO_LONG = f"longer than the limit of {RECORD_CHARACTERS_MAX} characters"

_OTHER_FORMATS = {
    b"PK\x03\x04": "a ZIP archive or a spreadsheet",
    b"\xd0\xcf\x11\xe0": "an Excel workbook",
    b"\x28\xb5\x2f\xfd": "compressed with zstd",
    b"\xfd7zX": "compressed with xz",
    b"BZh": "compressed with bzip2",
    b"PAR1\x15": "a Parquet file",
}


class _PolledInput(io.FileIO):
    """A file that polls for input before each read.

    A blocking read would miss a signal that arrives just before the read starts.
    """

    def readinto(self, buffer: Any) -> int:
        while not select.select([self], [], [], 0.1)[0]:
            pass
        return super().readinto(buffer)


def open_source(source: str, stack: ExitStack) -> IO[bytes]:
    """Open ``-`` or ``@FILE``. Raises :class:`UsageProblem`."""
    if source == "-":
        if sys.stdin is None:
            raise UsageProblem("standard input is closed; nothing was sent")
        try:
            # Use a separate reader that is never closed. A thread may hold the reader's lock when the interpreter
            # exits, and for sys.stdin that is a fatal error.
            return io.BufferedReader(_PolledInput(sys.stdin.fileno(), closefd=False))
        except (OSError, ValueError):  # sys.stdin has been replaced by an object without a file descriptor.
            return io.BufferedReader(sys.stdin.buffer)  # type: ignore[type-var]  # It only needs readinto.
    try:
        return stack.enter_context(open(source[1:], "rb"))
    except OSError as error:
        raise UsageProblem(f"cannot read {source[1:]}: {error.strerror or error}; nothing was sent") from error


@contextmanager
def as_text(stream: Any, *, errors: str = "strict") -> Iterator[IO[str]]:
    """Decode a buffered stream and leave it open. A failure to read it is raised as :class:`CommandInvalid`."""
    try:
        with ExitStack() as stack:
            if stream.peek(2).startswith(b"\x1f\x8b"):
                stream = stack.enter_context(gzip.GzipFile(fileobj=stream, mode="rb"))
            head = stream.peek(8)
            for magic, name in _OTHER_FORMATS.items():
                if head.startswith(magic):
                    raise CommandInvalid(f"the input is {name}; unpack or export it first")
            text = io.TextIOWrapper(stream, text_encoding(head), errors, newline="")
            try:
                yield text
            finally:
                with suppress(ValueError):  # already closed
                    text.detach()
    except UnicodeDecodeError as error:
        raise CommandInvalid(f"the input is not {error.encoding.upper()} text; save it as UTF-8") from error
    except (OSError, EOFError, zlib.error) as error:
        raise CommandInvalid(f"the input cannot be read completely: {error}") from error


def read_payload(source: str) -> str:
    """Read the payload argument: ``-`` means stdin, ``@FILE`` means a file, and anything else is the payload itself."""
    if source != "-" and not source.startswith("@"):
        return source.removeprefix("\ufeff")
    with ExitStack() as stack, as_text(open_source(source, stack)) as file:
        text = file.read(RECORD_CHARACTERS_MAX + 1)
    if len(text) > RECORD_CHARACTERS_MAX:
        raise CommandInvalid(f"the payload is {TOO_LONG}", next_step="for a file of many commands, add --bulk")
    return text


def stdin_has_input() -> bool:
    """Whether stdin is redirected and has data, or is a pipe that may still receive data. Nothing is read."""
    try:
        descriptor = sys.stdin.fileno()
        if os.isatty(descriptor):
            return False
        if stat.S_ISFIFO(os.fstat(descriptor).st_mode) and not select.select([descriptor], [], [], 0)[0]:
            return True
        return any(fcntl.ioctl(descriptor, termios.FIONREAD, bytes(4)))
    except (OSError, ValueError, AttributeError):  # stdin is /dev/null, or is closed.
        return False
