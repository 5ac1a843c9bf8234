"""What ``node check-config`` adds for a node whose cluster has not finished its upgrade. It writes nothing.

The warnings belong to rows of the changelog. They end with ``cluster upgrade``, so a new cluster gets none.
"""

from collections.abc import Iterator

from ....base.levels import FIRST_LEVEL
from ....raft.core.level import FIRST_VERSIONS, FLOOR_LEVEL, SUPPORTED_LEVEL
from ....storage.directory.formatting import Identity


def upgrade_steps(identity: Identity) -> Iterator[str]:
    # Until its first election, a new directory has the lowest level and no origin.
    if identity.level == SUPPORTED_LEVEL or (identity.level == FIRST_LEVEL and not identity.origin):
        return
    if identity.level < FLOOR_LEVEL:
        previous = FIRST_VERSIONS[FLOOR_LEVEL]
        yield (
            f"cluster: the first upgraded leader raises the feature level from {identity.level} to {FLOOR_LEVEL}, "
            f"which cannot be undone; first take a backup, and the steps that the changelog has for {previous}"
        )
    yield (
        "cluster: the changelog has steps that no check can see; once every node runs this version, "
        "finish with:  fencepost cluster upgrade"
    )
