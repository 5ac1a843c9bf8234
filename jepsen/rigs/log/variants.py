"""How the nodes of a simulated seed differ from the product's defaults. All nodes of a run have the same values."""

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from random import Random
from typing import Any
from unittest.mock import patch

from ....base.units import SECOND
from ....embedded import node
from ....embedded.log import ids, queries, streams
from ....embedded.settings import configuration_of
from ....machines.verdicts import scans
from ....raft.core import id_index
from ....raft.core.level import FLOOR_LEVEL
from ....server.config.settings import NodeConfiguration

_SMALL = (
    ("MILESTONE", (streams, queries), (2, 3, 8)),
    ("LINKS_IN_A_ROW", (streams,), (1, 2, 4)),
    ("FREEZE_STREAMS", (streams,), (3, 8, 20)),
    ("FREEZE_RECORDS", (streams,), (10, 60)),
    ("SLICE_TIPS", (streams,), (1, 3)),
    ("RECENT_MIN", (id_index,), (2, 16)),
    ("SHARD_IDS_MAX", (id_index,), (4, 16)),
    ("RECENT_FACTOR", (ids,), (1,)),
    ("CONVERTED_AT_ONCE", (ids,), (1, 5)),
    ("SCAN_EVERY_NS", (scans,), (2 * SECOND,)),
)
"""Each threshold, the modules that have its name, and values that a short run reaches many times."""


def begins_at_the_floor(seed: int) -> bool:
    return seed % 3 == 0


@contextmanager
def variant_of(seed: int) -> Iterator[None]:
    """Three seeds in four have small thresholds."""
    chance = Random(f"thresholds {seed}")
    with ExitStack() as stack:
        for name, modules, values in _SMALL if seed % 4 else ():
            value = chance.choice(values)
            for module in modules:
                stack.enter_context(patch.object(module, name, value))
        if begins_at_the_floor(seed):
            stack.enter_context(patch.object(node, "configuration_of", _at_the_floor))
        yield


def _at_the_floor(settings: Any) -> NodeConfiguration:
    """Only a configuration file can set the initial level, and the simulator reads none."""
    usual = configuration_of(settings)
    return replace(usual, cluster=replace(usual.cluster, initial_level=FLOOR_LEVEL))
