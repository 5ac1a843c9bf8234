"""The file ``results``: the first outcome of each proposal that the node's next start may apply again.

It is not synced, and nothing depends on it. An entry whose record is lost is simply not compared.
"""

from collections.abc import Callable, Iterator
from contextlib import suppress
from pathlib import Path
from struct import Struct

import google_crc32c
import msgspec
from msgspec.structs import replace

from ...api.proposals.envelope import decode_result, encode_result
from ...outbox.health.facts import ChangedResult
from ...storage.disk import Disk, File, write_fully
from ...storage.statefiles import TEMPORARY, create_anew

RESULT_BYTES_MAX = 1024
"""If an outcome is longer than this, the file keeps only whether the proposal was applied."""
BLOCK_BYTES = 1 << 20
"""The file is read and copied in blocks of this size."""

Row = tuple[int, int, bytes]
"""An entry's index, its term, and its encoded ``ApplyResult``."""

_CHECK = Struct(">I")
_HEAD = Struct(">IQ")
"""The length of a record's body, and the index of its last row, or 0 if the body is a ``ChangedResult``."""
_encode, _decode_rows = msgspec.msgpack.Encoder().encode, msgspec.msgpack.Decoder(list[Row]).decode
_decode_difference = msgspec.msgpack.Decoder(ChangedResult).decode


class FirstResults:
    """Every method blocks, and may raise OSError. Call them on one thread."""

    def __init__(self, disk: Disk, path: Path, instance_id: str, compare: Callable[[bytes, bytes], str]) -> None:
        """``compare`` says how an outcome has changed. ``instance_id`` makes another directory's file invalid."""
        self._disk, self._path, self._compare = disk, path, compare
        self._salt = google_crc32c.value(f"{path.name} {instance_id}".encode())
        self._file: File | None = None
        self._size = self._through = 0
        self._unread: Iterator[Row] = iter(())
        self._row: Row = (0, 0, b"")
        self.difference: ChangedResult | None = None

    def open(self, snapshot_index: int, stored_index: int) -> None:
        """Read the file. A stored difference is kept only if the coming replay will not reach its entry again."""
        for last, body, record in self._records():
            self._size, self._through = self._size + len(record), last or self._through
            if not last and (found := _decode_difference(body)).entry <= max(snapshot_index, stored_index):
                self.difference = found
        self.trim(snapshot_index)

    def take(self, rows: list[Row]) -> None:
        """Compare the outcomes of entries that were applied before, and record the others."""
        if rows and rows[0][0] <= self._through:
            self._look_for_difference([row for row in rows if row[0] <= self._through])
            rows = [row for row in rows if row[0] > self._through]
        if rows:
            self._append(self._record(rows[-1][0], [_cut(r) if len(r[2]) > RESULT_BYTES_MAX else r for r in rows]))
            self._through = rows[-1][0]

    def _look_for_difference(self, rows: list[Row]) -> None:
        """Note the first result that differs. Later differences may merely follow from that one."""
        for row in () if self.difference else rows:
            while self._row[0] < row[0]:
                self._row = next(self._unread, (self._through + 1, 0, b""))
            first = self._row
            if first != row and first[:2] == row[:2] and (change := self._compare(first[2], row[2])):
                self.difference = ChangedResult(row[0], change)
                self._append(self._record(0, self.difference))
                return

    def trim(self, snapshot_index: int) -> None:
        """Write the file anew, without what the snapshot covers, and without a torn end."""
        if not self._size:
            return
        self.close()
        temporary, size, through = self._path.with_name(self._path.name + TEMPORARY), 0, 0
        block = bytearray(self._record(0, self.difference) if self.difference else b"")
        file = create_anew(self._disk, temporary)
        try:
            for last, _, record in self._records():
                if last > snapshot_index:
                    block += record
                    through = last
                if len(block) >= BLOCK_BYTES:
                    size += write_fully(file, size, [bytes(block)])
                    block.clear()
            size += write_fully(file, size, [bytes(block)]) if block else 0
            # A difference must survive a crash, because no replay can find it again once a snapshot covers its entry.
            if self.difference:
                file.sync()
            self._disk.rename(temporary, self._path)
        finally:
            file.close()
        self._size, self._through = size, through
        self._unread = (row for last, body, _ in self._records() if last for row in _decode_rows(body))
        self._row = (0, 0, b"")

    def forget(self) -> None:
        """Forget the difference and the recorded results. With those results, the next replay would find it again."""
        self.close()
        self.difference, self._size, self._through = None, 0, 0
        with suppress(FileNotFoundError):
            self._disk.unlink(self._path)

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


def _cut(row: Row) -> Row:
    return row[0], row[1], encode_result(replace(decode_result(row[2]), result=b"", reason_or_ids=""))
