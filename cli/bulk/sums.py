"""Adds up each column of amounts, so that a file can be approved by its total."""

import re
from collections.abc import Mapping
from decimal import Context, Decimal

from ...base.field_kinds import FieldKind
from .layout import Cells

_NUMBER = re.compile(r"\s*[-+]?(?:\d{1,40}\.?\d{0,40}|\.\d{1,40})(?:[eE][-+]?\d\d?)?\s*", re.ASCII)
_AMOUNT = re.compile(r"-?(?:0|[1-9]\d{0,11})(?:\.\d\d?)?", re.ASCII)
"""A column that is not known to have numbers is only added up if all its values are like this."""
_add = Context(prec=400).add


class Sums:
    def __init__(self, kinds: Mapping[str, FieldKind]) -> None:
        self._forms = {
            name: _NUMBER if kind in ("number", "integer") else _AMOUNT
            for name, kind in kinds.items()
            if kind != "date"
        }
        self._sums: dict[str, list[Decimal]] = {}
        """For each field, the sum of the rows that were not accepted, and of those that were."""

    def add(self, cells: Cells, *, is_accepted: bool) -> None:
        for name, form in self._forms.items():
            if form.fullmatch(cell := cells[name]):
                sums = self._sums.get(name) or self._sums.setdefault(name, [Decimal(), Decimal()])
                sums[is_accepted] = _add(sums[is_accepted], Decimal(cell))
            elif form is _AMOUNT and cell.strip():
                self._forms = {other: each for other, each in self._forms.items() if other != name}

    def as_dict(self) -> dict[str, dict[str, str]]:
        sums = ((name, self._sums[name]) for name in self._forms if name in self._sums)
        return {name: {"all": f"{_add(*each):f}", "accepted": f"{each[1]:f}"} for name, each in sums}
