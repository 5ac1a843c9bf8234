"""Reads payload files and standard input as text, with a size limit. Input may be gzipped, in any Unicode encoding."""

import codecs
import fcntl
import gzip
import io
import os
import select
import stat
import sys
import termios
import zlib
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from typing import IO, Any, cast

from ..base.errors import CommandInvalid
from ..base.values import text_encoding
from .app import UsageProblem

RECORD_CHARACTERS_MAX = 16 << 20
"""The limit for a payload file or bulk record. It exceeds the payload limit to allow for spaces and other fields."""
TOO_LONG = f"longer than the limit of {RECORD_CHARACTERS_MAX} characters"

ZIP_START = b"PK\x03\x04"

_CHUNK_BYTES = 1 << 20
_GZIP_FIELD_BYTES = 16
_OTHER_FORMATS = {
    ZIP_START: "a ZIP archive or a workbook; unpack it, or give a workbook to --bulk as @FILE",
    b"\xd0\xcf\x11\xe0": "an old or encrypted Excel workbook; save it as .xlsx without a password",
    b"\x28\xb5\x2f\xfd": "compressed with zstd; unpack it first",
    b"\xfd7zX": "compressed with xz; unpack it first",
    b"BZh": "compressed with bzip2; unpack it first",
    b"PAR1\x15": "a Parquet file; export it first",
}


class _PolledInput(io.FileIO):
    """A file that polls for input before each read.

    A blocking read would miss a signal that arrives just before the read starts.
    """

    def readinto(self, buffer: Any) -> int:
        while not select.select([self], [], [], 0.1)[0]:
            pass
        return super().readinto(buffer)


class _AvailableBytes:
    """Gives the unpacker the bytes that have arrived, instead of making it wait until its buffer is full."""

    def __init__(self, stream: io.BufferedReader) -> None:
        self._stream = stream

    def read(self, size: int) -> bytes:
        """The fields of a gzip header are small, and must be read whole."""
        return self._stream.read(size) if size <= _GZIP_FIELD_BYTES else self._stream.read1(size)


def open_source(source: str, stack: ExitStack) -> IO[bytes]:
    """Open ``-`` or ``@FILE``. Raises :class:`UsageProblem`.

    Opening a named pipe waits for its writer, so call this outside the event loop, where a signal can interrupt it.

    The reader itself is never closed, and is never that of ``sys.stdin``. A thread that waits for input holds the
    reader's lock, so closing it would wait for that input too.
    """
    if source == "-":
        if sys.stdin is None:
            raise UsageProblem("standard input is closed; nothing was sent")
        try:
            return io.BufferedReader(_PolledInput(sys.stdin.fileno(), closefd=False))
        except OSError, ValueError:  # sys.stdin has been replaced by an object without a file descriptor.
            return io.BufferedReader(sys.stdin.buffer)  # type: ignore[type-var]  # It only needs readinto.
    try:
        reader = io.BufferedReader(_PolledInput(source[1:]))
    except OSError as error:
        raise UsageProblem(f"cannot read {source[1:]}: {error.strerror or error}; nothing was sent") from error
    stack.callback(lambda: reader.raw.close())
    return reader


def text_chunks(
    stream: Any, *, errors: str = "strict", codec_for: Callable[[bytes], str] = text_encoding
) -> Iterator[str]:
    """Decode a buffered stream piece by piece, as it arrives. A failure to read it is raised as CommandInvalid.

    ``codec_for`` chooses the codec by the first bytes.
    """
    try:
        if stream.peek(2).startswith(b"\x1f\x8b"):
            stream = gzip.GzipFile(fileobj=cast("IO[bytes]", _AvailableBytes(stream)), mode="rb")
        head = stream.peek(8)
        for magic, name in _OTHER_FORMATS.items():
            if head.startswith(magic):
                raise CommandInvalid(f"the input is {name}")
        yield from codecs.iterdecode(iter(lambda: stream.read1(_CHUNK_BYTES), b""), codec_for(head), errors)
    except UnicodeDecodeError as error:
        raise CommandInvalid(f"the input is not {error.encoding.upper()} text; save it as UTF-8") from error
    except (OSError, EOFError, zlib.error) as error:
        raise CommandInvalid(f"the input cannot be read completely: {error}") from error


def read_payload(source: str) -> str:
    """Read the payload argument: ``-`` means stdin, ``@FILE`` means a file, and anything else is the payload itself."""
    if source != "-" and not source.startswith("@"):
        return source.removeprefix("\ufeff")
    text = ""
    with ExitStack() as stack:
        for chunk in text_chunks(open_source(source, stack)):
            text += chunk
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
    except OSError, ValueError, AttributeError:  # stdin is /dev/null, or is closed.
        return False
