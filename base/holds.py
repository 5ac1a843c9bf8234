"""Recognises a held cluster by the origin of its log, as for a drill. Unlike a drill, a hold can be released."""

import shlex
from collections.abc import Sequence

from .levels import STAMPS_LEVEL

HOLD_ORIGIN = "hold that began with the "
"""The prefix of a held log's origin. It stays after the release. The wording is part of the format."""
RELEASE = "fencepost cluster release"
RELEASE_LEVEL = STAMPS_LEVEL
"""A release is stored as a counterpart record, so it needs the feature level that introduced those records."""
HELD = "the cluster is held"


def began_with_hold(origin: str) -> bool:
    return origin.startswith(HOLD_ORIGIN)


def how_to_release(level: int = RELEASE_LEVEL) -> str:
    upgrade = "raise the feature level:  fencepost cluster upgrade; " if level < RELEASE_LEVEL else ""
    return f"{upgrade}see what would run:  {RELEASE} --dry-run; cancel what must not, and then run:  {RELEASE}"


def release_without(sources: Sequence[str]) -> str:
    return shlex.join([*RELEASE.split(), *(f"--unchecked={name}" for name in sources)])
