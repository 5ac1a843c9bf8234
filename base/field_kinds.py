"""What an effect takes each field of a payload as. A bulk run reads a spreadsheet's columns accordingly."""

from collections.abc import Iterable
from typing import Literal, get_args

FieldKind = Literal["text", "unknown", "date", "number", "integer"]
"""A ``date`` may have a time of day."""
FieldKinds = dict[str, FieldKind]
"""The kind of each field that an effect reads."""

OTHERS = ""
"""The key for all fields that are not listed. Without it, the effect reads none of them."""

_BY_STRICTNESS = get_args(FieldKind)


def unknown_kinds() -> FieldKinds:
    return {OTHERS: "unknown"}


def kinds_of(uses: Iterable[tuple[str, FieldKind]]) -> FieldKinds:
    """Merge the uses of fields, of which the strictest counts. The built-in names of effects are no fields."""
    kinds = dict(sorted(uses, key=lambda use: _BY_STRICTNESS.index(use[1])))
    own = {name: kind for name, kind in kinds.items() if name not in ("operation_id", "lane", "log_index", "payload")}
    return own | unknown_kinds() if "payload" in kinds else own
