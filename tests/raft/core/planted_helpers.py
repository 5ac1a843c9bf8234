"""Helpers that test_planted.py shares with other tests."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, NamedTuple


class Fault(NamedTuple):
    name: str
    function: Callable[..., Any]
    line: str
    fault: str
    found_by: Callable[[], None]
