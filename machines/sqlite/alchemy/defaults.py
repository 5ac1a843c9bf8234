"""Warns of column defaults that each node computes by itself."""

import inspect
from typing import Any

from sqlalchemy.dialects.sqlite.base import SQLiteExecutionContext

from ....base.logs import get_logger
from ..writer import Writer

_LOG = get_logger("fencepost.embedding")
_CONSTANT = (dict, list, set, frozenset, tuple, str, bytes, int, float, bool)
"""These types are harmless as defaults, because calling one always gives the same empty value."""
_REMEDY = 'unless it gives the same value on every node, pass apply_on="leader" to the SqliteMachine'
_warned: set[str] = set()


class ExecutionContext(SQLiteExecutionContext):
    def pre_exec(self) -> None:
        # SQLAlchemy caches compiled statements. A checked one gets an attribute, so that it is checked only once.
        if (self.isinsert or self.isupdate) and "has_known_defaults" not in vars(self.compiled):
            db = self.root_connection.connection.db
            if isinstance(db, Writer) and not db.is_recording:
                vars(self.compiled)["has_known_defaults"] = True
                for column in self.prefetch_cols or ():
                    _look_at(getattr(column, "original", column), "default" if self.isinsert else "onupdate")


def _look_at(column: Any, option: str) -> None:
    default, name = getattr(column, option), f"{column.table.name}.{column.name}"
    if default and default.is_callable and inspect.unwrap(default.arg) not in _CONSTANT and name not in _warned:
        _warned.add(name)
        _LOG.warning("default_computed_in_python", column=name, option=option, next_step=_REMEDY)
