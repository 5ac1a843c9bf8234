"""The simulated application's state machine: named registers and lists, for linearizability checks.

Entries and results are JSON. A cas returns whether it matched. Unrecognised entries are only counted.
"""

import hashlib
import json
from collections.abc import Iterable
from typing import Any

from ...api.method import Query, QueryReply, method, serves
from ...base.errors import StorageCorrupt
from ...base.principal import READ
from ...raft.core.entry import Entry
from ...raft.reports import Consistency


class Register(QueryReply):
    value: Any


@method("registers.read", READ, Consistency.STALE)
class ReadRegister(Query[Register]):
    key: str


class Registers:
    """A state machine of named registers and lists. It implements ``ports.Machine``, and clients read its values with
    the query ``registers.read``.
    """

    def __init__(self) -> None:
        self.values: dict[str, Any] = {}
        self.entries = 0

    def apply(self, entry: Entry) -> bytes:
        return self.execute(entry.data)

    def execute(self, data: bytes) -> bytes:
        self.entries += 1
        try:
            asked = json.loads(data)
        except ValueError:
            return b""
        match asked:
            case ["write", str(key), value]:
                self.values[key] = value
            case ["cas", str(key), expected, value]:
                if self.values.get(key) != expected:
                    return b"false"
                self.values[key] = value
                return b"true"
            case ["append", str(key), value]:
                # Copy the list, because a reader may still refer to the old one.
                self.values[key] = [*(self.values.get(key) or []), value]
        return b"null"

    @serves(ReadRegister)
    def read(self, request: ReadRegister) -> Register:
        return Register(self.values.get(request.key))

    def state_digest(self) -> bytes:
        state = json.dumps([self.entries, sorted(self.values.items())])
        return b"\x01" + hashlib.blake2b(state.encode(), digest_size=8).digest()

    def snapshot(self) -> Iterable[bytes]:
        return [b"%d\n" % self.entries, *(json.dumps(item).encode() + b"\n" for item in self.values.items())]

    def prepare(self, chunks: Iterable[bytes]) -> tuple[int, dict[str, Any]]:
        """Decode a snapshot's chunks, ready to be restored. Raises :class:`StorageCorrupt` if they are invalid."""
        lines = b"".join(chunks).splitlines()
        try:
            return int(lines[0]), dict(json.loads(line) for line in lines[1:])
        except (ValueError, IndexError, TypeError) as error:
            raise StorageCorrupt(f"registers cannot be read: {error}") from error

    def adopt(self, prepared: tuple[int, dict[str, Any]]) -> None:
        self.entries, self.values = prepared

    def restore(self, chunks: Iterable[bytes]) -> None:
        self.adopt(self.prepare(chunks))


def write(key: str, value: Any) -> bytes:
    return json.dumps(["write", key, value]).encode()


def cas(key: str, expected: Any, value: Any) -> bytes:
    return json.dumps(["cas", key, expected, value]).encode()


def append(key: str, value: Any) -> bytes:
    return json.dumps(["append", key, value]).encode()
