"""Finds the violations of foreign keys that a migration has added. An imported file can have older ones.

A rebuild renumbers rowids and keys, so a violation counts by its key and its values. A migration is alone in its
transaction, so a reader still sees the state from before it.
"""

from collections import Counter
from collections.abc import Callable, Collection, Iterator
from contextlib import AbstractContextManager

from .connection import Connection
from .keys import ROWS_NAMED_MAX, Key, folded, keys_of
from .tables import INTERNAL, quoted

Before = Callable[[], AbstractContextManager[Connection]]
_Name = tuple[str, frozenset[str], str]
_Orphans = Counter[tuple[bytes, ...]]


def refuse_new(db: Connection, touched: Collection[str], before: Before) -> None:
    """Raise IntegrityError for new orphans. Only new keys, and those of ``touched`` tables, are checked."""
    keys = {_name_of(key): key for key in keys_of(db)}
    if not keys:
        return
    with before() as old:
        old_keys = {_name_of(key): key for key in keys_of(old)}
        moved: _Orphans | None = None
        for name, key in keys.items():
            is_changed = name not in old_keys or key.child.lower() in touched or key.parent.lower() in touched
            any_orphan = f"SELECT 1 FROM {key.table} WHERE {key.is_violated} LIMIT 1{INTERNAL}"
            if not is_changed or not db.own(any_orphan).fetchall():
                continue
            if name in old_keys:
                _refuse_beyond(db, key, _count(old, [old_keys[name]]))
                continue
            # This key is new or renamed, so the old orphans of every key that has disappeared are excused.
            if moved is None:
                moved = _count(old, [old_keys[each] for each in old_keys if each not in keys])
            _refuse_beyond(db, key, moved)


def _name_of(key: Key) -> _Name:
    return folded(key.child), frozenset(map(folded, key.columns)), folded(key.parent)


def _count(db: Connection, keys: list[Key]) -> _Orphans:
    return Counter(values for key in keys for values, _ in _orphans(db, key))


def _refuse_beyond(db: Connection, key: Key, excused: _Orphans) -> None:
    count, named = 0, list[bytes]()
    for values, row in _orphans(db, key):
        if excused[values]:
            excused[values] -= 1
        elif (count := count + 1) <= ROWS_NAMED_MAX:
            named.append(row)
    if count:
        raise key.violation(named, "1 more row" if count == 1 else f"{count:,} more rows")


def _orphans(db: Connection, key: Key) -> Iterator[tuple[tuple[bytes, ...], bytes]]:
    """Yield each orphan's key values, and its description for an error.

    The values are normalised, because a rebuild may reorder the columns, or turn 7 into 7.0 or '7'.
    """
    plain = "CAST(CASE WHEN {0} = CAST({0} AS INTEGER) THEN CAST({0} AS INTEGER) ELSE {0} END AS BLOB)"
    values = ", ".join(plain.format(f"c.{quoted(column)}") for column in key.columns)
    for row, *found in db.own(f"SELECT {key.row}, {values} FROM {key.table} WHERE {key.is_violated}{INTERNAL}"):
        yield tuple(sorted(found)), row
