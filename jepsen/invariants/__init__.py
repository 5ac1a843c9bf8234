"""Invariants of a simulated cluster, checked after every event.

Call ``all_properties(world)`` before starting the nodes, and ``final_scan(world)`` once the cluster is healed and idle.
Properties check observable behavior (writes, syncs, messages, resource calls, client responses) instead of trusting the
core's own view.
"""

from .ending import final_scan
from .properties import Properties, all_properties, properties_of
from .property import DiskFate, Property, PropertyViolated

__all__ = [
    "DiskFate",
    "Properties",
    "Property",
    "PropertyViolated",
    "all_properties",
    "final_scan",
    "properties_of",
]
