"""How a drill is recognised: by the origin of its log, which all of its nodes store and compare."""

import shlex
from collections.abc import Sequence

DRILL_ORIGIN = "drill that began with the "
"""Precedes the origin that the log would otherwise have. The wording is part of the format."""


def is_drill(origin: str) -> bool:
    return origin.startswith(DRILL_ORIGIN)


def allow_command(names: Sequence[str]) -> str:
    dashes = ["--"] if any(name.startswith("-") for name in names) else []
    return shlex.join(["fencepost", "cluster", "allow", *dashes, *names])
