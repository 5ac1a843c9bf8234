"""The record that describes a fault planted in the Raft core."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, NamedTuple


class Fault(NamedTuple):
    name: str
    function: Callable[..., Any]
    line: str
    fault: str
    found_by: Callable[[], None]
