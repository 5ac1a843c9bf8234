"""What the users of a log have asked, and what they were told.

A user notes a question before it asks, and an answer after it has come. The order of the events is therefore one in
which they can have happened, and no clock is needed.
"""

import os
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Literal

from msgspec import DecodeError, Struct, json

Result = Literal["appended", "conflict", "refused", "unknown"]


class _Event(Struct, tag=True, frozen=True):
    user: str
    """The place of the user, such as a node. Each place has one event loop."""


class Appending(_Event, frozen=True):
    """A call of ``append``. A call that repeats an id has the same ``name``."""

    name: str
    records: int
    has_id: bool = False
    expected: int | None = None
    streams: tuple[str, ...] = ()
    """The stream of each record, if they have streams."""
    versions: dict[str, int] = {}
    """The versions that streams must have."""

    def data(self, position: int) -> str:
        return f"{self.name}/{position}"


class Answered(_Event, frozen=True):
    """The answer to an append. ``offset`` is that of its last record or, after a conflict, the log's last offset."""

    name: str
    result: Result
    offset: int = 0
    stream: str = ""
    """After a conflict in a stream, this and ``version`` stand in place of ``offset``."""
    version: int = 0


class Reading(_Event, frozen=True):
    """A call of ``follow`` or of a linearizable ``read``, from ``start`` or after ``cursor``."""

    reader: str
    start: int = 0
    cursor: str = ""


class Selecting(_Event, frozen=True):
    """A call of ``read`` or ``follow`` for a stream, or for a part of the whole log. A 0 stands for the default."""

    reader: str
    stream: str
    start: int = 0
    end: int = 0
    limit: int = 0
    since_ns: int = 0
    backwards: bool = False
    cursor: str = ""


class Measured(_Event, frozen=True):
    """The answer of ``version``. Its question is a ``Selecting``."""

    reader: str
    version: int


class Got(_Event, frozen=True):
    reader: str
    offset: int
    time_ns: int
    data: str
    key: str
    stream: str = ""
    version: int = 0


class ReadAll(_Event, frozen=True):
    """A ``read`` has returned."""

    reader: str


class Gone(_Event, frozen=True):
    """The reader was told that its next record is truncated."""

    reader: str
    first: int


class Saving(_Event, frozen=True):
    cursor: str
    offset: int


class Saved(_Event, frozen=True):
    """``stands`` is where the cursor stood after the save of ``offset``."""

    cursor: str
    offset: int
    stands: int


class Truncating(_Event, frozen=True):
    before: int


class Truncated(_Event, frozen=True):
    before: int
    first: int


class BackingUp(_Event, frozen=True):
    """The backup is asked for."""


class Restored(_Event, frozen=True):
    """What the restored log holds. All earlier users have ended, and no later one has begun."""

    first: int
    last: int
    cursors: dict[str, int]


class Rewound(_Event, frozen=True):
    """``LogRewound`` was raised to ``reader``, or else by the user's last save of the cursor."""

    cursor: str
    call: Literal["follow", "record", "offset"]
    reader: str = ""


class Confirming(_Event, frozen=True):
    cursor: str


class Confirmed(_Event, frozen=True):
    cursor: str
    stands: int


class Failed(_Event, frozen=True):
    """The user has met an error that no fault explains."""

    error: str


Event = (
    Appending
    | Answered
    | Reading
    | Selecting
    | Measured
    | Got
    | ReadAll
    | Gone
    | Saving
    | Saved
    | Truncating
    | Truncated
    | BackingUp
    | Restored
    | Rewound
    | Confirming
    | Confirmed
    | Failed
)


class Journal:
    """A file to which all processes append their events."""

    def __init__(self, folder: Path) -> None:
        self._path = folder / "events.jsonl"
        self._descriptor = os.open(self._path, os.O_WRONLY | os.O_APPEND | os.O_CREAT, 0o644)
        self._decoder = json.Decoder[Event](Event)
        self._position = 0

    def write(self, event: Event) -> None:
        # A kill can cut a write short. The first line break keeps the next event apart from what is left of it.
        os.write(self._descriptor, b"\n" + json.encode(event) + b"\n")

    def read_on(self) -> Iterator[Event]:
        """The events since the last call."""
        with self._path.open("rb") as file:
            file.seek(self._position)
            lines = file.read().rpartition(b"\n")[0]
        self._position += len(lines)
        for line in filter(None, lines.split(b"\n")):
            with suppress(DecodeError):
                yield self._decoder.decode(line)

    def close(self) -> None:
        os.close(self._descriptor)
