"""Every kind of fault, by name. Plans refer to these names, and the modules here implement them."""

from . import (
    clients,
    clock,
    disk,
    features,
    histories,
    holders,
    machine,
    membership,
    network,
    older_database,
    older_log,
    operators,
    process,
    resource,
    slow_load,
)
from .kind import KINDS, Kind

__all__ = [
    "KINDS",
    "Kind",
    "clients",
    "clock",
    "disk",
    "features",
    "histories",
    "holders",
    "machine",
    "membership",
    "network",
    "older_database",
    "older_log",
    "operators",
    "process",
    "resource",
    "slow_load",
]
