"""What a drill or a held cluster can see of a resource or a source without writing to it."""

from typing import NamedTuple

READS = " reads: "
"""Precedes PostgreSQL's count of reads in ``progress``. A new field would break the protocol of workers."""


class Sighting(NamedTuple):
    database: str = ""
    """A name of the database that no copy of it shares; empty if the target has none."""
    address: str = ""
    """Where a target without such a name is, as far as its settings say."""
    user: str = ""
    """Describes a connection or process of a live cluster that uses the target. Drills and held clusters are
    ignored."""
    progress: str = ""
    """Changes when a cluster reads a source in the database, or executes commands there."""
    shows_users: bool = False
    """Whether even an idle cluster that uses the target in this way would show in ``user`` or ``progress``."""
