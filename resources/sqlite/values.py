"""Converts JSON values for SQLite, and detects numbers that a column's type affinity has rounded."""

import math
from collections.abc import Sequence
from decimal import Decimal
from typing import Any

from ...base.values import encode, shown
from ..common.sql.values import NUMBER_TEXT, keeps_digits, misfit
from ..common.templates.template import NotBindable

_SAFE_DIGITS = 15
"""SQLite keeps this many digits when it converts between TEXT and REAL (Datatypes In SQLite, Type Affinity)."""
_ADVICE = "send it as a string and store it in a TEXT column"


def fit(name: str, value: Any) -> Any:
    """Convert a JSON value to what the sqlite3 module expects. Raises :class:`NotBindable`, naming the value."""
    if type(value) is str:
        return value
    if isinstance(value, int):
        if not -(1 << 63) <= value < 1 << 63:
            raise misfit(name, value, "which does not fit into 64 bits")
    elif isinstance(value, dict | list):
        return encode(value).decode()
    elif isinstance(value, Decimal):
        if not keeps_digits(float(value), value):
            raise misfit(name, value, f"which SQLite would round; {_ADVICE}")
        return float(value)
    elif isinstance(value, bytes):
        try:
            return value.decode()
        except UnicodeDecodeError:
            return value
    return value


def is_text(value: Any) -> bool:
    """Whether this parameter stays a string even in a numeric column."""
    return type(value) is str and NUMBER_TEXT.fullmatch(value) is None


def is_long_number(value: Any) -> bool:
    """Whether the value is a number with so many digits that a column's type affinity could round it."""
    if type(value) is int:
        return abs(value) > 1 << 53
    text = str(value)
    # The common case: the text starts with a character that sorts after the digits, so it is not a number.
    if text >= ":":
        return False
    return (len(text) > _SAFE_DIGITS or "e" in text.lower()) and NUMBER_TEXT.fullmatch(text) is not None


def fit_column(name: str, values: list[Any]) -> list[Any]:
    """Apply :func:`fit` to many values.

    Raises :class:`NotBindable` for a number that a column could round, because its row must be inserted alone and
    checked.
    """
    types = set(map(type, values))
    if (types == {int} and max(map(abs, values)) <= 1 << 53) or (types == {str} and min(values) >= ":"):
        return values  # None of them is a long number.
    values = [each if type(each) is str else fit(name, each) for each in values]
    if any(map(is_long_number, values)):
        raise NotBindable(f"{name!r} has a number that its column may round")
    return values


def check_stored(name: str, value: Any, row: Sequence[Any]) -> None:
    """Raise :class:`NotBindable` if the written row holds ``value`` only in rounded form."""
    exact = Decimal(str(value))
    # A large float stands for its shortest digits, but an INTEGER column stores its binary value in full.
    if any(cell == value and (type(cell) is not int or cell == exact) for cell in row):
        return
    rounded = None
    for cell in row:
        if type(cell) is int and type(value) is float and cell != value:
            continue  # Affinity turns a float only into the integer that equals it.
        # Skip cells that cannot be a rounded copy: rounding changes the type, and converting between INTEGER and a
        # string of digits is exact.
        if type(cell) is type(value) or ({type(cell), type(value)} == {str, int} and str(value).isdigit()):
            continue
        is_number = type(cell) is float or NUMBER_TEXT.fullmatch(str(cell))
        if is_number and math.isclose(float(cell), exact, rel_tol=1e-14):
            if keeps_digits(cell, exact) if isinstance(cell, float) else Decimal(cell) == exact:
                return
            rounded = cell
    if rounded is not None:
        raise misfit(name, value, f"which its column would store as {shown(rounded)}; {_ADVICE}")
