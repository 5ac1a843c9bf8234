"""Reads bulk input as a run does, without a cluster."""

import io
import json
import tempfile
from contextlib import ExitStack
from typing import NamedTuple

from fencepost.cli.bulk.fields import Fields
from fencepost.cli.bulk.layout import Doubt, Reading, Skipped
from fencepost.cli.bulk.source import Source
from fencepost.cli.bulk.target import Target


class Read(NamedTuple):
    rows: list
    """The value of each record, or the message of its error."""
    skipped: list[int]
    doubts: dict[int, str]

    def column(self, name):
        assert not self.doubts
        return [row[name] for row in self.rows]


def records(stream, id_field="id", **fields):
    """The records of a stream that is no file."""
    return Source(stream, Fields(id_field, **fields), Reading(), "", ExitStack()).records(Target())


def read(data, kinds=None, *, fields=None, is_pipe=False, encoding="", **reading):
    """``kinds`` is what the effect takes, and ``declared`` the value of ``--column``."""
    data = data.encode() if isinstance(data, str) else data
    target = Target() if kinds is None else Target(kinds=kinds, required=[*filter(None, kinds)])
    with ExitStack() as stack:
        file = io.BytesIO() if is_pipe else stack.enter_context(tempfile.TemporaryFile(buffering=0))
        file.write(data)
        file.seek(0)
        reading = Reading(kinds=reading.pop("declared", {}), **reading)
        source = Source(io.BufferedReader(file), fields or Fields("id"), reading, encoding, stack)
        found = Read([], [], {})
        for line, record in list(source.survey(target)) or source.records(target):
            if isinstance(record, Doubt):
                found.doubts[line] = f"{found.doubts.get(line, '')}\n{record.message}".strip()
            elif isinstance(record, Skipped):
                found.skipped.append(line)
            else:
                found.rows.append(json.loads(record) if isinstance(record, str) else getattr(record, "message", record))
        return found
