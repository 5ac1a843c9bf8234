"""The log, and backups of the state."""

from typing import Annotated

from msgspec import Meta, Struct

from ..base.principal import OPERATE, READ, Principal
from ..raft.core.entry import Entry
from .method import Empty, Request, method

PAGE_ENTRIES = 1000

Count = Annotated[int, Meta(ge=0)]


class LogPage(Struct):
    entries: list[Entry]
    first_index: int
    commit_index: int


@method("log.entries", READ)
class GetEntries(Request[LogPage]):
    """Read committed entries after an index, or the `last` N entries. Compacted entries are skipped. Entries about
    credentials are blank unless the caller has the right `operate`.
    """

    after_index: Count = 0
    last: Count | None = None
    limit: Count = PAGE_ENTRIES
    hide_credentials: bool = False

    def sent_by(self, principal: Principal) -> None:
        self.hide_credentials = not principal.may(OPERATE)


class Capture(Struct):
    """Identifies a download of the state at `last_index`, and carries the metadata of that snapshot."""

    node_id: str
    cluster_id: str
    incarnation: int
    version: str
    session: str
    last_index: int
    last_term: int
    last_time_ns: int
    configuration: bytes
    configuration_index: int


@method("snapshot.begin", OPERATE, audited=True)
class BeginSnapshot(Request[Capture]):
    """Capture the state for a backup. The capture includes every command that has been acknowledged."""


class Part(Struct):
    sequence: int
    data: bytes
    last: bool


@method("snapshot.next", OPERATE)
class NextPart(Request[Part]):
    """Fetch a part of a capture. Parts are numbered from 0; only the next part or the latest one can be fetched."""

    session: str
    sequence: int


@method("snapshot.end", OPERATE)
class EndSnapshot(Request[Empty]):
    """End a download, so that the node can free the captured state."""

    session: str
