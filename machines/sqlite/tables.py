"""The tables whose rows replicas compare, described in terms that are the same in every version of SQLite."""

from dataclasses import dataclass

from .statements import OWN_PREFIX
lazy from .connection import Connection

# This suffix keeps the application from reusing our cached statements, which SQLite would not authorize again.
INTERNAL = " -- internal"
_FTS5 = "'_content', '_docsize', '_data', '_idx', '_config'"
_FTS4 = "'_content', '_docsize', '_segments', '_segdir', '_stat'"
_RTREE = "'_node', '_rowid', '_parent'"
_SUFFIX = "substr(t.name, length(v.name) + 1)"
_HEAD = """rtrim(lower(substr(sql, 1, instr(sql || '(', '(') - 1)), ' "''`]' || char(9, 10, 12, 13))"""
"""The definition of a virtual table up to its module's name. The arguments after that can hold any text."""
_IS_SHADOW = f"""CASE
    WHEN v.head GLOB '*fts5' THEN {_SUFFIX} IN ({_FTS5})
    WHEN v.head GLOB '*fts[34]' THEN {_SUFFIX} IN ({_FTS4})
    WHEN v.head GLOB '*rtree' OR v.head GLOB '*rtree_i32' THEN {_SUFFIX} IN ({_RTREE})
    ELSE {_SUFFIX} IN ({_FTS5}, {_FTS4}, {_RTREE}) END"""
"""Whether ``t`` stores the virtual table ``v``. A suffix that only another module uses does not count."""
OWNER = f"""(SELECT v.name
    FROM (SELECT name, {_HEAD} AS head FROM sqlite_master WHERE type = 'table' AND NOT rootpage LIMIT -1) v
    WHERE substr(t.name, 1, length(v.name)) = v.name AND {_IS_SHADOW})"""
"""The virtual table that SQLite stores in the table ``t``, or NULL."""
NOT_OURS = f"t.name NOT GLOB '{OWN_PREFIX}*'"

_ROWID_NAMES = ("_rowid_", "rowid", "oid")
_VIRTUAL_COLUMN = 2


@dataclass(frozen=True, slots=True)
class KeyPart:
    column: str
    collation: str = "BINARY"
    descends: bool = False


@dataclass(frozen=True, slots=True)
class Table:
    name: str
    columns: tuple[str, ...]
    """The stored columns, which leaves out the virtual ones."""
    key: tuple[KeyPart, ...]
    """The order in which the rows are stored. It is empty if columns have taken every name of the rowid."""
    index: str | None = None
    """The primary key's index, if the table has no rowids."""
    computes: bool = False
    """Whether it has generated columns."""

    @property
    def values(self) -> tuple[str, ...]:
        """The columns, and before them the rowid if there is one."""
        return self.columns if self.index else (*(part.column for part in self.key), *self.columns)


def quoted(name: str) -> str:
    return '"' + name.replace('"', '""') + '"'


def describe(db: Connection, name: str) -> Table:
    columns = db.own(f"PRAGMA main.table_xinfo({quoted(name)})").fetchall()
    stored = tuple(column[1] for column in columns if column[6] != _VIRTUAL_COLUMN)
    for _, index, _, origin, _ in db.own(f"PRAGMA main.index_list({quoted(name)})").fetchall():
        parts = db.own(f"PRAGMA main.index_xinfo({quoted(index)})").fetchall() if origin == "pk" else []
        if parts and parts[-1][1] != -1:  # The index of a table with rowids ends with column -1.
            key = (KeyPart(part[2], part[4].encode().upper().decode(), bool(part[3])) for part in parts if part[5])
            return Table(name, stored, tuple(key), index)
    computes = any(column[6] for column in columns)
    taken = {column[1].lower() for column in columns}
    rowids = tuple(KeyPart(rowid) for rowid in _ROWID_NAMES if rowid not in taken)
    return Table(name, stored, rowids[:1], computes=computes)
