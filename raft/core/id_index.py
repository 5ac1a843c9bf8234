"""An index of more ids than a state machine can keep whole. It maps a 64-bit hash of each id to a number.

The hashes are divided by range into *shards*. Most of a shard lies sorted in one volume, which a snapshot writes to
disk once. Its newest hashes wait in memory, and in the body of each snapshot, until they are worth a rewrite of that
volume. A filter of about 13 bits for each id answers 99 of 100 look-ups of new ids without a read.

The hash, the volumes and the moments of their rewrites are replicated state, so a change of them needs a new feature
level. The filter is derived from the volume, and only saves reads.
"""

import sys
from array import array
from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Iterator, Mapping
from itertools import compress, repeat
from typing import Literal, NamedTuple

from google_crc32c import value as crc_of
from xxhash import xxh3_64_intdigest as hash_of

from ...base.errors import StorageCorrupt, StorageError
from .contents import REPAIR_VOLUME, Volume, VolumeName

SHARD_IDS_MAX = 1 << 16
"""A shard is halved at this size, so that a rewrite takes only milliseconds however large the index is."""
RECENT_SHARE = 32
"""One id in this many may wait in memory. A higher number would save memory, and cause more rewrites."""
RECENT_MIN = 4096
"""This many ids may wait in memory anyway. An index that is smaller than that rewrites its volume when it doubles."""

_PAGE_BYTES = 4096
_BUCKET_IDS_BITS = 5
_TAIL_MASK = (1 << 13) - 1

Width = Literal["H", "I", "Q"]
"""The size of an index's values, as a type code of ``array``: two, four or eight bytes."""


class StoredShard(NamedTuple):
    """What the body of a snapshot holds of one shard."""

    low: int
    bits: int
    volume: VolumeName | None
    recent: bytes


class StoredIndex(NamedTuple):
    floor: int
    next_volume: int
    shards: list[StoredShard]


class IdIndex:
    """Used only on the state machine's thread. Any method that reads a volume may raise :class:`StorageError`.

    Two ids can share a hash. So a caller may refuse an id that it finds here, but must not take it for a success.
    """

    def __init__(self, width: Width, first_volume: int) -> None:
        """Volumes are numbered from ``first_volume``, so that their names differ from those of a snapshot's others."""
        self.floor = 0
        """Ids with a lower value count as absent, and a rewrite drops them. If values are times, this expires ids."""
        self.next_volume = first_volume
        self.failure: StorageError | None = None
        """The error of the last failed read. The node must then stop, because it can no longer recognise every id."""
        self._width, self._recent_min = width, RECENT_MIN
        self.clear()

    def clear(self) -> None:
        self._arrange([_Shard(0, 64, self._width)])

    def _arrange(self, shards: list[_Shard]) -> None:
        self._shards, self._lows = shards, [shard.low for shard in shards]
        self._recent = sum([len(shard.hashes) for shard in shards])
        self.count = self._recent + sum([shard.stored for shard in shards])
        """How many hashes the index holds, including those below the floor that no rewrite has dropped yet."""

    def get(self, name: str) -> int | None:
        """The value of this id, or None."""
        hashed = hash_of(name.encode())
        shard = self._shards[bisect_right(self._lows, hashed) - 1]
        tail = hashed & _TAIL_MASK
        if shard.recent_tails[tail >> 3] >> (tail & 7) & 1:
            hashes = shard.hashes
            if (at := bisect_left(hashes, hashed)) < len(hashes) and hashes[at] == hashed:
                return value if (value := shard.values[at]) >= self.floor else None
        bucket, starts = (hashed - shard.low) >> shard.shift, shard.starts
        at, end = starts[bucket] - 1, starts[bucket + 1]
        while (at := shard.low_bytes.find(tail & 255, at + 1, end)) >= 0:
            if shard.nibbles[at >> 1] >> (0 if at & 1 else 4) & 15 == tail >> 8 & 15:
                try:
                    found = shard.read_value(at, hashed)
                except StorageError as error:
                    self.failure = error
                    raise
                if found is not None:
                    return found if found >= self.floor else None
        return None

    def add(self, names: Iterable[str], value: int) -> None:
        """Give these ids a value. Call :meth:`settle` afterwards, or they stay in memory."""
        shards, lows, added = self._shards, self._lows, 0
        for hashed in map(hash_of, map(str.encode, names)):
            shard = shards[bisect_right(lows, hashed) - 1]
            hashes = shard.hashes
            if (at := bisect_left(hashes, hashed)) < len(hashes) and hashes[at] == hashed:
                shard.values[at] = value
            else:
                hashes.insert(at, hashed)
                shard.values.insert(at, value)
                shard.note_recent(hashed)
                added += 1
        self._recent += added
        self.count += added

    def add_again(self, batches: Iterable[tuple[Iterable[str], int]], throughs: Mapping[int, int]) -> None:
        """After :meth:`restore` without waiting ids, repeat these calls of :meth:`add`, whose values must have risen.

        ``throughs`` has, by the lowest hash of each shard, the value up to which its volume already has the ids.
        """
        lows, limits = self._lows, [throughs[low] for low in self._lows]
        waiting: list[dict[int, int]] = [{} for _ in lows]
        for names, value in batches:
            for hashed in map(hash_of, map(str.encode, names)):
                if value > limits[at := bisect_right(lows, hashed) - 1]:
                    waiting[at][hashed] = value
        for shard, values in zip(self._shards, waiting, strict=True):
            shard.hashes = array("Q", hashes := sorted(values))
            shard.values = array(self._width, map(values.__getitem__, hashes))
            for hashed in shard.hashes:
                shard.note_recent(hashed)
        self._arrange(self._shards)

    def settle(self) -> None:
        """Rewrite the shards in which the most ids wait, until few enough are left.

        The work is proportional to the ids that were added, and the result does not depend on their order.
        """
        while self._recent > max(min(self._recent_min, self.count - self._recent + 4), self.count // RECENT_SHARE):
            self._rewrite_greatest([len(shard.hashes) for shard in self._shards])

    def shrink(self) -> None:
        """Rewrite the largest shard, which drops its ids below the floor."""
        self._rewrite_greatest([shard.stored + len(shard.hashes) for shard in self._shards])

    def _rewrite_greatest(self, sizes: list[int]) -> None:
        shards = self._shards
        chosen = shards[at := sizes.index(max(sizes))]
        shards[at : at + 1] = self._written(chosen.low, chosen.bits, *chosen.merged(self.floor))
        self._arrange(shards)

    def _written(self, low: int, bits: int, hashes: array[int], values: array[int]) -> Iterator[_Shard]:
        if len(hashes) >= SHARD_IDS_MAX:
            cut = bisect_left(hashes, middle := low + (1 << bits - 1))
            yield from self._written(low, bits - 1, hashes[:cut], values[:cut])
            yield from self._written(middle, bits - 1, hashes[cut:], values[cut:])
            return
        shard = _Shard(low, bits, self._width)
        if volume := self._volume_for(low, bits, data := _encode(hashes, values)):
            shard.attach(volume, data)
        yield shard

    def _volume_for(self, low: int, bits: int, data: bytes) -> Volume | None:
        """The new volume of a shard, or None without data. Override this to keep volumes outside snapshots."""
        if not data:
            return None
        self.next_volume += 1
        return Volume(VolumeName(self.next_volume - 1, len(data), crc_of(data)), data)

    # -- snapshots ---------------------------------------------------------------------------------

    @property
    def volumes(self) -> list[Volume]:
        return [shard.volume for shard in self._shards if shard.volume]

    @property
    def recent_bytes(self) -> int:
        """The size of what each snapshot has to write again."""
        return self._recent * (8 + array(self._width).itemsize)

    def capture(self) -> StoredIndex:
        """A copy of everything but the volumes' contents."""
        shards = [
            StoredShard(one.low, one.bits, one.volume.name if one.volume else None, _encode(one.hashes, one.values))
            for one in self._shards
        ]
        return StoredIndex(self.floor, self.next_volume, shards)

    def restore(self, stored: StoredIndex, volumes: Iterable[Volume]) -> None:
        """Raises :class:`StorageCorrupt` unless ``volumes`` has those that the index had when it was captured."""
        by_name, shards = {volume.name: volume for volume in volumes}, []
        for low, bits, name, recent in stored.shards:
            shards.append(shard := _Shard(low, bits, self._width))
            shard.hashes, shard.values = _decode(recent, self._width)
            for hashed in shard.hashes:
                shard.note_recent(hashed)
            if name and name in by_name:
                shard.attach(by_name[name], by_name[name].read(0, name.size))
            elif name:
                raise StorageCorrupt("a snapshot lacks a volume of its ids", next_step="take another node's snapshot")
        self.floor, self.next_volume = stored.floor, stored.next_volume
        self._arrange(shards)


class _Shard:
    """The ``2 ** bits`` possible hashes from ``low`` on."""

    def __init__(self, low: int, bits: int, width: Width) -> None:
        self.low, self.bits, self._width = low, bits, width
        self.hashes, self.values = array("Q"), array(width)
        """What was added since the volume was written, sorted by hash. It overrides the volume."""
        self.recent_tails = bytearray((_TAIL_MASK + 1) // 8)
        """One bit for each way in which a hash can end, set if one in ``hashes`` does. It spares most searches."""
        self.volume: Volume | None = None
        self.stored = 0
        self.shift, self.starts = bits, array("H", (0, 0))
        """The volume's hashes fall into buckets of ``2 ** shift`` possible ones, which begin at these positions."""
        self.low_bytes = self.nibbles = b""
        """The filter: the lowest eight bits of each hash in the volume, and the next four."""
        self._checksums = array("I")

    def note_recent(self, hashed: int) -> None:
        tail = hashed & _TAIL_MASK
        self.recent_tails[tail >> 3] |= 1 << (tail & 7)

    def attach(self, volume: Volume, data: bytes) -> None:
        hashes, _ = _decode(data, self._width)
        self.volume, self.stored = volume, len(hashes)
        self.shift = self.bits - (self.stored >> _BUCKET_IDS_BITS).bit_length()
        bounds = range(self.low, self.low + (1 << self.bits) + 1, 1 << self.shift)
        self.starts = array("H", map(bisect_left, repeat(hashes), bounds))
        self.low_bytes = data[: 8 * self.stored : 8]
        self.nibbles = bytes.fromhex(data[1 : 8 * self.stored : 8].hex()[1::2] + "0" * (self.stored & 1))
        self._checksums = array("I", [crc_of(data[at : at + _PAGE_BYTES]) for at in range(0, len(data), _PAGE_BYTES)])

    def read_value(self, position: int, hashed: int) -> int | None:
        """The value at this position of the volume, or None if another hash stands there."""
        if self._read_number(8 * position, 8) != hashed:
            return None
        return self._read_number(8 * self.stored + self.values.itemsize * position, self.values.itemsize)

    def _read_number(self, offset: int, size: int) -> int:
        """A damaged page is an error. If it only failed to match, an old id would pass for a new one."""
        assert self.volume is not None
        page, at = divmod(offset, _PAGE_BYTES)
        data = self.volume.read(offset - at, min(_PAGE_BYTES, self.volume.name.size - offset + at))
        if crc_of(data) != self._checksums[page]:
            raise StorageCorrupt(f"{self.volume.location} is damaged at byte {offset - at}", next_step=REPAIR_VOLUME)
        return int.from_bytes(data[at : at + size], "little")

    def merged(self, floor: int) -> tuple[array[int], array[int]]:
        """All hashes in order, and their values, without those whose value is below ``floor``."""
        old_hashes, old_values = _decode(
            self.volume.read(0, self.volume.name.size) if self.volume else b"", self._width
        )
        hashes, values, start = array("Q"), array(self._width), 0
        low, shift, starts = self.low, self.shift, self.starts
        for hashed, value in zip(self.hashes, self.values, strict=True):
            bucket = (hashed - low) >> shift
            at = bisect_left(old_hashes, hashed, starts[bucket], end := starts[bucket + 1])
            hashes += old_hashes[start:at]
            values += old_values[start:at]
            hashes.append(hashed)
            values.append(value)
            start = at + (at < end and old_hashes[at] == hashed)
        hashes += old_hashes[start:]
        values += old_values[start:]
        if floor and values and min(values) < floor:
            kept = list(map(floor.__le__, values))
            return array("Q", compress(hashes, kept)), array(self._width, compress(values, kept))
        return hashes, values


def _encode(hashes: array[int], values: array[int]) -> bytes:
    return b"".join((_little_endian(hashes), _little_endian(values)))


def _decode(data: bytes, width: Width) -> tuple[array[int], array[int]]:
    end = 8 * (len(data) // (8 + array(width).itemsize))
    return _little_endian(array("Q", data[:end])), _little_endian(array(width, data[end:]))


def _little_endian(numbers: array[int]) -> array[int]:
    if sys.byteorder == "big":
        numbers = numbers[:]
        numbers.byteswap()
    return numbers
