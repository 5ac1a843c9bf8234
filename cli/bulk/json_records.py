"""Splits JSON into records, in bounded memory and as soon as each is complete."""

import json
import re
from collections.abc import Iterator
from itertools import accumulate

from ...base.errors import CommandInvalid
from ..input_files import RECORD_CHARACTERS_MAX, TOO_LONG
from .layout import Record

_SEPARATORS = re.compile(r"[\s,]*")
_ESCAPE, _BRACKET = re.compile(r"\\.", re.DOTALL), re.compile(r"[][{}]")
_STEPS = {"[": 1, "{": 1, "]": -1, "}": -1}
# This decoder only finds where a JSON element ends. The element is then parsed exactly by base.values.
_SCANNER = json.JSONDecoder(parse_float=str, parse_int=str)


def json_lines(lines: Iterator[str]) -> Iterator[Record]:
    for number, line in enumerate(lines, 1):
        if len(line) > RECORD_CHARACTERS_MAX:
            yield number, CommandInvalid(f"the line is {TOO_LONG}")
            rest = line
            while not rest.endswith(("\n", "\r")):
                rest = next(lines, "\n")
        elif record := line.lstrip("\ufeff").strip():
            # Each of several concatenated files may start with a byte order mark.
            yield number, record


def json_elements(chunks: Iterator[str]) -> Iterator[str]:
    """Yield the JSON text of each element of a top-level array, and of each top-level object."""
    buffer, at, in_array = "", 0, False
    while True:
        at = separators.end() if (separators := _SEPARATORS.match(buffer, at)) else at
        if buffer.startswith("]" if in_array else "[", at):
            at, in_array = at + 1, not in_array
            continue
        try:
            end = _SCANNER.raw_decode(buffer, at)[1]
        except RecursionError:
            raise CommandInvalid("the element is nested too deeply; the rest was not read") from None
        except json.JSONDecodeError as error:
            problem = f"not JSON ({error.msg}: {buffer[error.pos : error.pos + 40]!r})"
            # No token spans lines, so more input cannot repair an error that a line break already follows.
            final = "\n" in buffer[error.pos :]
            buffer, at = buffer[at:], 0
            if len(buffer) > RECORD_CHARACTERS_MAX:
                raise CommandInvalid(f"the element is {problem} or {TOO_LONG}; the rest was not read") from None
            if not final and (more := _more_of(buffer, chunks)):
                buffer += more
            elif buffer:
                raise CommandInvalid(f"the element is {problem}; the rest was not read") from None
            elif in_array:
                raise CommandInvalid("the JSON array is not closed: the input is truncated") from None
            else:
                return
        else:
            yield buffer[at:end]
            at = end


def _more_of(start: str, chunks: Iterator[str]) -> str:
    """Read on until the element that begins with ``start`` may have ended, has doubled, or is too long.

    Parsing it again after every piece of a pipe would take quadratic time.
    """
    more: list[str] = []
    room = min(len(start), RECORD_CHARACTERS_MAX + 1 - len(start))
    text, depth, is_in_string = start, 0, False
    while True:
        text = _ESCAPE.sub("", text)
        parts = text.split('"')
        steps = map(_STEPS.__getitem__, _BRACKET.findall("".join(parts[is_in_string::2])))
        depths = list(accumulate(steps, initial=depth))
        depth, is_in_string = depths[-1], is_in_string == (len(parts) % 2 == 1)
        if (more and (room <= 0 or min(depths) <= 0)) or not (chunk := next(chunks, "")):
            return "".join(more)
        more.append(chunk)
        text, room = "\\" * text.endswith("\\") + chunk, room - len(chunk)
