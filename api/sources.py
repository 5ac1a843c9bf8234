"""The admin method that finds rows which the leader has not yet taken from a source's table."""

from msgspec import Struct

from ..base.principal import READ
from .method import Request, method


class WaitingRow(Struct):
    """A row of an outbox table that is not in the log yet, and the reason why it is waiting."""

    source: str
    id: int
    resource: str
    lane: str
    explanation: str
    remedy: str


class WaitingRows(Struct):
    """The rows that were found. `errors` lists the sources that could not be searched."""

    rows: list[WaitingRow]
    errors: dict[str, str]


@method("source.find", READ)
class FindRows(Request[WaitingRows]):
    """Find the first row with this operation id in each source. The search scans each source's table."""

    id: str
