"""Recognises a held cluster by the origin of its log, as for a drill. Unlike a drill, a hold can be released."""

import shlex
from collections.abc import Sequence

HOLD_ORIGIN = "hold that began with the "
"""The prefix of a held log's origin. It stays after the release. The wording is part of the format."""
RELEASE = "fencepost cluster release"
HELD = "the cluster is held"


def began_with_hold(origin: str) -> bool:
    return origin.startswith(HOLD_ORIGIN)


def how_to_release() -> str:
    return f"see what would run:  {RELEASE} --dry-run; cancel what must not, and then run:  {RELEASE}"


def release_without(sources: Sequence[str]) -> str:
    return shlex.join([*RELEASE.split(), *(f"--unchecked={name}" for name in sources)])
