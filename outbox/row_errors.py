"""How the error of a source's refused row begins. Only that start decides anything, because the rest quotes the row."""

from enum import StrEnum

from ..base.errors import EffectLost, NotFound, OperationIdReused

_REUSED = OperationIdReused.code
ROW_WAS_LOST = "belongs to a command whose row the database has lost"
AFTER_CANCELLATION = "cannot be used again after its cancellation"


class RowError(StrEnum):
    UNDEFINED = NotFound.code
    EFFECT_LOST = EffectLost.code
    """The row has come back, and its command waits to be executed again."""
    LOST_ID = f"{_REUSED}: id of a lost row"
    LATE = f"{_REUSED}: late row"
    TAKEN_ID = f"{_REUSED}: id in use"


UNNAMED = f"{_REUSED}: operation id "
WORDS_OF_UNNAMED = {RowError.LOST_ID: ROW_WAS_LOST, RowError.LATE: AFTER_CANCELLATION}
"""Releases up to 0.9.0 have stored these errors with the start ``UNNAMED``, and only these words tell them apart."""


def stored_error(code: str, message: str) -> str:
    """Format an error for the table as ASCII, which a database of any encoding can hold."""
    text = f"{RowError.TAKEN_ID if code == _REUSED else code}: {message[:1000]}"
    return text.replace("\0", r"\x00").encode("ascii", "backslashreplace").decode()


def kind_of(error: str) -> RowError | None:
    if error.startswith(UNNAMED):
        return next((kind for kind, words in WORDS_OF_UNNAMED.items() if words in error), RowError.TAKEN_ID)
    return next((kind for kind in RowError if error.startswith(f"{kind}:")), None)


def has_error(*kinds: RowError) -> str:
    """The SQL condition for the rows whose error is of one of these kinds."""
    unnamed = [f"{UNNAMED}% {WORDS_OF_UNNAMED[kind]}%" for kind in kinds if kind in WORDS_OF_UNNAMED]
    return "(" + " OR ".join(f"error LIKE '{each}'" for each in (*(f"{kind}:%" for kind in kinds), *unnamed)) + ")"
