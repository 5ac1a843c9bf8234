"""The archive: finished commands, encoded in immutable blocks, oldest first.

The cluster must remember a finished command for the whole retention period, to answer a client's retry with the
original outcome. Keeping millions of them as objects would exhaust memory, and every snapshot would write them again.
So they are encoded into *blocks*, and blocks are joined into *volumes*, which a snapshot writes to disk once. Only
22 bytes per command stay in memory, which is enough to recognise a new id without reading the disk.

Two rules must always hold:

- Every node builds the same blocks and volumes, byte for byte. They are part of the state digest, and a follower reuses
  its own volumes when it installs a snapshot, so any difference would look like a diverged node.
- A failed read is an error, and never means "unknown id". Otherwise a retry would be executed as a new command. The
  node stops instead (see ``Archive.failure``).
"""

from bisect import bisect_left
from collections import deque
from collections.abc import Callable, Hashable, Iterator, Sequence
from itertools import groupby, islice, takewhile
from operator import attrgetter
from struct import Struct
from typing import Any, NamedTuple

import google_crc32c
from msgspec import Raw

from ...base.errors import StorageError
from ...raft.core.contents import Volume, VolumeName
from .blocks import Block, Head, Run, decode_record, encode_block, encode_rest
from .record import CommandRecord

VOLUME_BYTES = 8 << 20
CACHED_BLOCKS = 16
CACHED_SEARCHES = 3

_BUCKET_MASK = (1 << 17) - 1
_KEY = Struct("<q").pack
_RECORD = Struct("<qI")
"""The hash of an id and the number of its block. Hashes differ between processes and are never stored."""


class Matches(NamedTuple):
    """Some commands of a block. Both sequences are sorted, so they need not be in the same order."""

    indexes: Sequence[int]
    positions: Sequence[int]


class Archive:
    """Used only on the state machine's thread. Any method that reads a block may raise :class:`StorageError`."""

    def __init__(self) -> None:
        self.blocks: dict[int, Block] = {}
        """The blocks by number, starting at ``first``."""
        self.first = 0
        self.skipped = 0
        """How many commands at the start of the first block the retention has already removed."""
        self.count = 0
        """The number of archived commands that are not forgotten. The outdated copies in ``hidden`` are included."""
        self.hidden: dict[tuple[int, int], str] = {}
        """When an archived command is redriven or amended, its copy here becomes outdated, and lookups must skip it.
        This maps each such copy's (block number, log index) to the command's resource.
        """
        self.volumes: deque[Volume] = deque()
        self.loose: deque[Block] = deque()
        """The newest blocks, which have not yet been joined into one volume. Until then, each is held in memory."""
        self.read_cost = 0
        """A running estimate of the microseconds spent on reading the archive, so that callers can limit their work."""
        self.failure: StorageError | None = None
        """The error of the last failed read. The node must then stop, because it can no longer recognise every id."""
        self._buckets: list[bytes] = []
        """A hash table whose buckets hold packed ``_RECORD`` items, oldest first.

        The buckets are ``bytes``, because a ``bytearray`` would cost one more cache miss per lookup.
        """
        self._highest: dict[int, str] = {}
        """The highest id ever archived, for each id length.

        A higher id cannot be in the archive, so new UUIDv7s and counters need no lookup.
        """
        self._lows: deque[Block] = deque()
        """A sliding-window minimum for :meth:`lowest_index`. Of the blocks after the first, it lists those whose lowest
        log index is lower than that of every newer block.
        """
        self._front: tuple[Head, list[Run]] = Head([], [], []), []
        self._heads: dict[int, tuple[Head, list[Run]]] = {}
        self._records: dict[int, list[Raw]] = {}
        self._matches: dict[Hashable, dict[int, Matches]] = {}

    @property
    def next_number(self) -> int:
        return self.first + len(self.blocks)

    # -- adding ------------------------------------------------------------------------------------

    def append(self, commands: list[CommandRecord], level: int) -> Block:
        head, data = encode_block(commands, level)
        block = self.loose_block(data)
        self.register(block, head)
        block.note_texts([each.lane for each in commands], [each.error for each in commands])
        number = self.next_number - len(self.loose)
        # The first volumes are kept small, so that even a short test or simulation joins blocks into volumes.
        if len(self.loose) >= 2 + number // 2 or sum([each.size for each in self.loose]) >= VOLUME_BYTES:
            self._join(number)
        return block

    def loose_block(self, data: bytes) -> Block:
        self.loose.append(Block(Volume(VolumeName(self.next_number, len(data), 0), data), 0))
        return self.loose[-1]

    def register(self, block: Block, head: Head) -> None:
        """Add a block after the existing ones, and enter its commands' ids in the lookup table."""
        self._buckets = self._buckets or [b""] * (_BUCKET_MASK + 1)
        number, buckets, pack = self.next_number, self._buckets, _RECORD.pack
        block.note_head(head)
        if self.blocks:
            while self._lows and self._lows[-1].indexes[0] > block.indexes[0]:
                self._lows.pop()
            self._lows.append(block)
        else:
            self._front = _spread(head)
        self.blocks[number] = block
        self.count += len(head.ids)
        by_length = groupby(sorted([*self._highest.values(), *head.ids], key=len), len)
        self._highest = {length: max(ids) for length, ids in by_length}
        for hashed in map(hash, head.ids):
            buckets[hashed & _BUCKET_MASK] += pack(hashed, number)

    def _join(self, number: int) -> None:
        data = b"".join([block.volume.read(0, block.size) for block in self.loose])
        volume, offset = Volume(VolumeName(number, len(data), google_crc32c.value(data)), data), 0
        for block in self.loose:
            block.volume, block.offset = volume, offset
            offset += block.size
        self.volumes.append(volume)
        self.loose.clear()

    # -- reading -----------------------------------------------------------------------------------

    def get(self, operation_id: str) -> CommandRecord | None:
        """A decoded copy of the archived command with this id, or None."""
        found = self._find(operation_id) if self.may_hold(operation_id) else None
        return None if found is None else self.record(*found)

    def _find(self, operation_id: str) -> tuple[int, int] | None:
        """The block number and position of the command with this id, or None."""
        hashed = hash(operation_id)
        for other, number in _RECORD.iter_unpack(self._buckets[hashed & _BUCKET_MASK]):
            if other == hashed:
                (ids, indexes, _), start = self._head(number)[0], self._start(number)
                if operation_id in ids[start:]:
                    position = ids.index(operation_id, start)
                    if (number, indexes[position]) not in self.hidden:
                        return number, position
        return None

    def hide(self, command: CommandRecord) -> tuple[int, int]:
        """Make lookups skip this command's archived copy from now on. Returns the copy's key in ``hidden``."""
        found = self._find(command.operation_id)
        assert found is not None
        self.hidden[found[0], command.index] = command.resource
        return found[0], command.index

    def hidden_runs(self) -> Iterator[Run]:
        """The run of each outdated copy."""
        for number, index in self.hidden:
            head, runs = self._head(number)
            yield runs[head.indexes.index(index)]

    def may_hold(self, operation_id: str) -> bool:
        """A quick check in memory: False if the id is certainly not archived.

        If it returns True, :meth:`get` has to read a block, which takes about a hundred times as long.
        """
        if not self.count or operation_id > self._highest.get(len(operation_id), ""):
            return False
        hashed = hash(operation_id)
        return bool(self._buckets[hashed & _BUCKET_MASK].partition(_KEY(hashed))[1])  # Faster than find() or ``in``.

    def record(self, number: int, position: int) -> CommandRecord:
        head, runs = self._head(number)
        records = self._cached(self._records, number, Block.records)
        self.read_cost += 4
        return decode_record(head.ids[position], head.indexes[position], runs[position], records[position])

    def column(self, number: int, name: str) -> Sequence[Any]:
        """One field of all the commands of a block, by position. Forgotten and hidden commands are included."""
        if name in ("operation_id", "error"):
            self.read_cost += 100 + self.blocks[number].size // 1024
            return self._read(number, Block.errors if name == "error" else Block.ids)
        head, runs = self._head(number)
        return head.indexes if name == "index" else list(map(attrgetter(name), runs))

    def maybe_in_lane(self, number: int, lane: str) -> list[int]:
        if not self.blocks[number].lane_marks:
            self.column(number, "error")
        return self.blocks[number].maybe_in_lane(lane)

    def may_have_in_id(self, number: int, part: str) -> bool:
        """False if no id in the block contains this text. It is several times as fast as decoding the ids."""
        self.read_cost += 20
        return part.encode(errors="surrogatepass") in self._read(number, Block.encoded_head)

    def matches_of(self, search: Hashable) -> dict[int, Matches]:
        """Where a search keeps its matches by block, so that its next page need not read overlapping blocks again."""
        found = self._matches[search] = self._matches.pop(search, {})
        if len(self._matches) > CACHED_SEARCHES:
            del self._matches[next(iter(self._matches))]
        return found

    def members(self, number: int, positions: Sequence[int] | None = None) -> Iterator[tuple[int, str, Run, int]]:
        """Yield (log index, id, run, position in the block) for a block's commands, or for those at sorted positions.

        Forgotten and hidden commands are left out.
        """
        head, runs = self._head(number)
        positions = range(len(runs)) if positions is None else positions
        left = positions[bisect_left(positions, self._start(number)) :]
        members = ((head.indexes[at], head.ids[at], runs[at], at) for at in left)
        return (each for each in members if (number, each[0]) not in self.hidden) if self.hidden else members

    def __iter__(self) -> Iterator[CommandRecord]:
        return (self.record(number, at) for number in self.blocks for *_, at in self.members(number))

    def lowest_index(self) -> int:
        """The lowest log index in the archive, including the copies in ``hidden``; 0 if the archive is empty."""
        later = [self._lows[0].indexes[0]] if self._lows else []
        return min(self._front[0].indexes[self.skipped :] + later) if self.count else 0

    def _start(self, number: int) -> int:
        return self.skipped if number == self.first else 0

    def _head(self, number: int) -> tuple[Head, list[Run]]:
        return self._cached(self._heads, number, lambda block: _spread(block.head()))

    def _cached[T](self, cache: dict[int, T], number: int, read: Callable[[Block], T]) -> T:
        if number not in cache:
            self.read_cost += 100 + self.blocks[number].size // 1024
        found = cache[number] = cache.pop(number, None) or self._read(number, read)
        if len(cache) > CACHED_BLOCKS:
            del cache[next(iter(cache))]
        return found

    def _read[T](self, number: int, read: Callable[[Block], T]) -> T:
        try:
            return read(self.blocks[number])
        except StorageError as error:
            self.failure = error
            raise

    # -- forgetting --------------------------------------------------------------------------------

    def oldest(self) -> Run:
        """The oldest run of commands (see :class:`Run`) that is not forgotten. The archive must not be empty."""
        return self._front[1][self.skipped]

    def hidden_in_oldest(self) -> dict[str, tuple[int, int]]:
        """The keys in ``hidden`` of the oldest run's outdated copies, by operation id."""
        (ids, indexes, _), places = self._front[0], range(self.skipped, self.skipped + self.oldest().length)
        return {
            ids[at]: key for at in (places if self.hidden else ()) if (key := (self.first, indexes[at])) in self.hidden
        }

    def forget_oldest(self) -> tuple[list[str], Block | None]:
        """Forget the oldest run of commands. Returns their ids, and their block if no command is left in it."""
        start, buckets, size = self.skipped, self._buckets, _RECORD.size
        self.skipped += self.oldest().length
        ids = self._front[0].ids[start : self.skipped]
        self.count -= len(ids)
        for hashed in map(hash, ids):
            buckets[hashed & _BUCKET_MASK] = buckets[hashed & _BUCKET_MASK][size:]
        return ids, self._drop_first() if self.skipped == len(self._front[1]) else None

    def _drop_first(self) -> Block:
        block = self.blocks.pop(self.first)
        for matches in self._matches.values():
            matches.pop(self.first, None)
        self.first, self.skipped = self.first + 1, 0
        if not self.volumes:
            self.loose.popleft()
        elif block.offset + block.size == block.volume.name.size:
            self.volumes.popleft()
        if self.blocks:
            self._front = self._head(self.first)
            if self._lows[0] is self.blocks[self.first]:
                self._lows.popleft()
        return block

    def cut_forgotten(self) -> int:
        """Rewrite the oldest volume without its forgotten commands. Returns the amount to add to ``state.hash_sum``."""
        if not self.blocks or not (self.skipped or self.blocks[self.first].offset):
            return 0
        old = self.blocks[self.first]
        head, data = encode_rest(self._front[0], old.records(), self.skipped)
        if self.volumes:
            end = old.offset + old.size
            joined = data + memoryview(old.volume.read(0, old.volume.name.size))[end:]
            volume = Volume(VolumeName(self.first, len(joined), google_crc32c.value(joined)), joined)
            self.volumes[0], new = volume, Block(volume, 0)
            for block in takewhile(lambda each: each.volume is old.volume, islice(self.blocks.values(), 1, None)):
                block.volume, block.offset = volume, block.offset - end + len(data)
        else:
            self.loose[0] = new = Block(Volume(VolumeName(self.first, len(data), 0), data), 0)
        new.note_head(head)
        self.blocks[self.first], self.skipped, self._front = new, 0, _spread(head)
        caches: list[dict[int, Any]] = [self._heads, self._records, *self._matches.values()]
        for cache in caches:
            cache.pop(self.first, None)
        return new.hash - old.hash


def _spread(head: Head) -> tuple[Head, list[Run]]:
    """The block's head, and a list that gives for each command the run that the command belongs to."""
    runs: list[Run] = []
    for run in head.runs:
        runs += [run] * run.length
    return head, runs
