"""The format of ``fencepost_endings``: one JSON object a line, in ASCII, which a database of any encoding can hold.

A line has either one ending or many plain successes. Version 0.6.0 takes the latter for the ending of a command with an
empty id, and so ignores it.
"""

import json
from collections.abc import Iterable, Iterator
from typing import NamedTuple

import msgspec
from msgspec.structs import replace

from ..outbox.state.causes import Causes
from ..outbox.state.command_state import CommandState
from ..outbox.state.phrases import stated_or_in
from ..outbox.state.record import TERMINAL, CommandRecord

ROW_CHARACTERS = 1 << 18
"""A row is closed as soon as its endings reach about this size."""
DIGEST_BYTES = 9
"""How much of a plain success's digest is kept. It only has to tell apart the commands that have had one id."""
SUPERSEDED = "not executed: its command had another ending before the restore"
WITHHELD = b"null  "  # This stands for the result of a command that did not come from this source.
_SUCCEEDED = CommandState.SUCCEEDED
_SUCCESS_CHARACTERS = 32
_MANY = '{"id":"",'


class KeptEnding(msgspec.Struct, frozen=True, omit_defaults=True, gc=False):
    """The state of a command that has ended or was to be cancelled. A redrive or redo makes it unfinished."""

    id: str
    digest: bytes
    incarnation: int
    time_ns: int
    index: int
    """With ``incarnation`` and ``time_ns``, the point in the log at which the command had this state."""
    state: CommandState
    error: str = ""
    cancel: bool = False
    """Whether somebody had asked to cancel the command."""
    discarded: bool = False
    result: bytes = b""
    abandoned_in: str = ""
    """The source that has lost the command's row, if an operator has therefore cancelled it without follow-ups."""
    effect_lost: bool = False
    """Whether the resource has lost the effect. Only then does a success keep a request to cancel it."""
    follow_up: str | None = None
    """The id of the command's latest follow-up, or empty if it has had none. Version 0.6.0 did not store it."""
    reported: CommandState = _SUCCEEDED
    """The state that this follow-up reports."""
    enqueued: bool = False
    """Whether a state machine has enqueued the command, and so may do that again after a restore."""
    stated: Causes | None = None
    """Versions up to 0.9.0 did not store the causes."""
    withheld: bool = False
    """Whether the result and the error are left out, because the command did not come from this source."""

    @property
    def causes(self) -> Causes:
        return stated_or_in(self.stated, self.error, self.id)

    @property
    def order(self) -> tuple[int, int, int]:
        return self.incarnation, self.time_ns, self.index

    @property
    def is_plain(self) -> bool:
        """Whether this is a success, and the only ending of its command. Its index is not kept."""
        return not self.index

    @property
    def cannot_report(self) -> bool:
        """Whether its follow-up would need the result, which only the resource or an operator can give now."""
        return self.result == WITHHELD and bool(self.follow_up)

    def is_of(self, digest: bytes) -> bool:
        return self.digest[:DIGEST_BYTES] == digest[:DIGEST_BYTES]


def unfinished_follow_up(ending: KeptEnding) -> KeptEnding:
    """The state of a follow-up of ``ending`` whose own ending no source has kept."""
    return KeptEnding("", b"", ending.incarnation, ending.time_ns, 1, CommandState.COMMITTED)


def superseded_follow_up(ending: KeptEnding, command: CommandRecord | None) -> KeptEnding | None:
    """The cancelled state for a follow-up that reports an outdated ending of ``command``.

    Returns None unless ``ending`` is the command's last ending.
    """
    if ending.state in TERMINAL and (command is None or command.state is ending.state):
        return replace(unfinished_follow_up(ending), state=CommandState.CANCELLED, error=SUPERSEDED, follow_up="")
    return None


class _Success(NamedTuple):
    id: str
    digest: bytes
    after_ns: int
    """The time of the success, relative to ``time_ns`` of its line."""
    result: bytes
    follow_up: str


class _Successes(msgspec.Struct):
    incarnation: int
    time_ns: int
    successes: list[_Success]


_decode_ending = msgspec.json.Decoder(KeptEnding).decode
_decode_successes = msgspec.json.Decoder(_Successes).decode


def encode(endings: Iterable[KeptEnding]) -> Iterator[str]:
    """The texts of the rows that store these endings, which are of one incarnation."""
    lines, plain, size = list[str](), list[KeptEnding](), 0
    for ending in endings:
        if ending.is_plain:
            plain.append(ending)
            size += _SUCCESS_CHARACTERS + len(ending.id) + len(ending.result) * 4 // 3 + len(ending.follow_up or "")
        else:
            lines.append(_line(ending))
            size += len(lines[-1])
        if size >= ROW_CHARACTERS:
            yield "".join(lines) + _line_of_successes(plain)
            lines, plain, size = [], [], 0
    if size:
        yield "".join(lines) + _line_of_successes(plain)


def _line(value: object) -> str:
    return json.dumps(msgspec.to_builtins(value), separators=(",", ":")) + "\n"


def _line_of_successes(endings: list[KeptEnding]) -> str:
    if not endings:
        return ""
    head = KeptEnding("", b"", endings[0].incarnation, endings[0].time_ns, 0, _SUCCEEDED)
    successes = [(each.id, each.digest, each.time_ns - head.time_ns, each.result, each.follow_up) for each in endings]
    return _line({**msgspec.to_builtins(head), "successes": successes})


def decode(text: str, *, plain: bool) -> list[KeptEnding]:
    """Either the plain successes of a row, or its other endings."""
    lines = [line for line in text.splitlines() if line.startswith(_MANY) == plain]
    if not plain:
        return list(map(_decode_ending, lines))
    return [
        KeptEnding(
            name, digest, each.incarnation, each.time_ns + after_ns, 0, _SUCCEEDED, result=result, follow_up=next_id
        )
        for each in map(_decode_successes, lines)
        for name, digest, after_ns, result, next_id in each.successes
    ]
