"""The file ``results``: the first outcome of each proposal that the node's next start may apply again.

It is not synced, so it survives a kill, but a power loss can cost its end. An entry without a record is not compared.
"""

from collections.abc import Callable, Iterator
from contextlib import suppress
from math import inf
from pathlib import Path
from struct import Struct
from typing import Any

import google_crc32c
import msgspec
from msgspec.structs import replace

from ...api.proposals.envelope import decode_result, encode_result
from ...outbox.health.node_facts import ChangedResult
from ...raft.core.entry import Entry, EntryKind
from ...storage.disk import Disk, File, write_fully
from ...storage.statefiles import TEMPORARY, create_anew

RESULT_BYTES_MAX = 1024
"""If an outcome is longer than this, the file keeps only whether the proposal was applied."""
BLOCK_BYTES = 1 << 20
"""The file is read and copied in blocks of this size."""

Row = tuple[int, int, bytes]
"""An entry's index, its term, and its encoded ``ApplyResult``."""

_EMBEDDED = int(EntryKind.EMBEDDED)
_CHECK = Struct(">I")
_HEAD = Struct(">IQ")
"""The length of a record's body, and the index of its last row, or 0 if the body is a ``ChangedResult``."""
_encode, _decode_rows = msgspec.msgpack.Encoder().encode, msgspec.msgpack.Decoder(list[Row]).decode
_decode_difference = msgspec.msgpack.Decoder(ChangedResult).decode


class FirstResults:
    """Every method blocks, and may raise OSError. Only one thread at a time may write."""

    def __init__(self, disk: Disk, path: Path, instance_id: str, compare: Callable[[bytes, bytes], str]) -> None:
        """``compare`` says how an outcome has changed. ``instance_id`` makes another directory's file invalid."""
        self._disk, self._path, self._compare = disk, path, compare
        self._salt = google_crc32c.value(f"{path.name} {instance_id}".encode())
        self._file: File | None = None
        self._size = 0
        self.last = (0, 0)
        """The index and term of the last entry that has a record."""
        self._unread: Iterator[Row] = iter(())
        self._row: Row = (0, 0, b"")
        self.difference: ChangedResult | None = None

    def open(self, snapshot_index: int) -> None:
        for last, body, record in self._records():
            self._size += len(record)
            if not last:
                self.difference = _decode_difference(body)
        self._unread = (row for last, body, _ in self._records() if last for row in _decode_rows(body))
        self.trim(snapshot_index)

    def first_difference(self, rows: list[Row]) -> ChangedResult | None:
        """Compare the next outcomes with the recorded ones. Later differences may merely follow from the first."""
        for row in rows:
            with suppress(OSError):  # A record that cannot be read is lost.
                while self._row[0] < row[0]:
                    self._row = next(self._unread, (row[0], 0, b""))
            first = self._row
            if first != row and first[:2] == row[:2] and (change := self._compare(first[2], row[2])):
                return ChangedResult(row[0], change)
        return None

    def stop_comparing(self) -> None:
        self._unread, self._row = iter(()), (0, 0, b"")

    def record(self, rows: list[Row]) -> None:
        """Record the outcomes of those entries that have none yet."""
        if rows[0][0] <= self.last[0] and not (rows := [row for row in rows if row[0] > self.last[0]]):
            return
        self._append(self._record(rows[-1][0], shortened(rows)))
        self.last = rows[-1][:2]

    def note(self, difference: ChangedResult) -> None:
        self.difference = difference
        self._append(self._record(0, difference))

    def trim(self, snapshot_index: int, end: float = inf) -> None:
        """Write the file anew with the records between these indexes, and without a torn end."""
        if not self._size:
            return
        self.close()
        temporary, size, newest = self._path.with_name(self._path.name + TEMPORARY), 0, b""
        block = bytearray(self._record(0, self.difference) if self.difference else b"")
        file = create_anew(self._disk, temporary)
        try:
            for last, body, record in self._records():
                if snapshot_index < last < end:
                    block += record
                    newest = body
                if len(block) >= BLOCK_BYTES:
                    size += write_fully(file, size, [bytes(block)])
                    block.clear()
            size += write_fully(file, size, [bytes(block)]) if block else 0
            # A difference must survive a crash, because no replay can find it again in a machine's files.
            if self.difference:
                file.sync()
            self._disk.rename(temporary, self._path)
        finally:
            file.close()
        self._size, self.last = size, _decode_rows(newest)[-1][:2] if newest else (0, 0)

    def forget(self, snapshot_index: int, end: float = inf) -> None:
        """Forget the difference, and the results from ``end`` on, with which the next replay would find it again."""
        self.difference = None
        self.trim(snapshot_index, end)

    def close(self) -> None:
        file, self._file = self._file, None
        if file is not None:
            file.close()

    # -- records ------------------------------------------------------------------------------------

    def _record(self, last: int, value: object) -> bytes:
        body = _encode(value)
        checked = _HEAD.pack(len(body), last) + body
        return checked + _CHECK.pack(google_crc32c.extend(self._salt, checked))

    def _append(self, record: bytes) -> None:
        if self._file is None:
            self._file = (
                self._disk.open(self._path, create=False) if self._size else create_anew(self._disk, self._path)
            )
        self._size += write_fully(self._file, self._size, [record])

    def _records(self) -> Iterator[tuple[int, bytes, bytes]]:
        """Each record's last index, its body and all of its bytes, up to the first that is damaged."""
        try:
            size = self._disk.size(self._path)
        except FileNotFoundError:
            return
        block, start, offset = b"", 0, 0

        def read(length: int) -> bytes:
            nonlocal block, start
            if offset + length > start + len(block):
                block, start = self._disk.read_at(self._path, offset, max(length, BLOCK_BYTES)), offset
            return block[offset - start : offset - start + length]

        while len(head := read(_HEAD.size)) == _HEAD.size:
            length, last = _HEAD.unpack(head)
            if offset + (total := _HEAD.size + length + _CHECK.size) > size:
                return
            record = read(total)
            checked, check = record[: -_CHECK.size], record[-_CHECK.size :]
            if _CHECK.pack(google_crc32c.extend(self._salt, checked)) != check:
                return
            yield last, checked[_HEAD.size :], record
            offset += total


def rows_of(entries: list[Entry], results: list[Any]) -> list[Row]:
    pairs = zip(entries, results, strict=True)
    return [(each.index, each.term, result or b"") for each, result in pairs if each.kind == _EMBEDDED]


def shortened(rows: list[Row]) -> list[Row]:
    return [_cut(each) if len(each[2]) > RESULT_BYTES_MAX else each for each in rows]


def _cut(row: Row) -> Row:
    return row[0], row[1], encode_result(replace(decode_result(row[2]), result=b"", reason_or_ids=""))
