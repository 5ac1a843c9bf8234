"""Keeps incoming connections from taking the file descriptors that the log and the resources need.

POSIX hands out the lowest free descriptor. If no accepted socket may keep one of the highest N numbers, N descriptors
remain for everything else, however many ports and nodes the process has. Nothing needs to be counted.
"""

import resource
import sys
from contextlib import suppress

from ..base.logs import get_logger

RESERVED = {"peer": 64, "http": 96, "client": 128}
"""How many file descriptors each type of port leaves free, in addition to those reserved for resources.

As descriptors run out, clients are refused first, then HTTP connections, then peers.
"""

_MACOS_OPEN_MAX = 10_240
_LOG = get_logger("fencepost.transport")

_for_resources = 32


def open_files_limit() -> int:
    return _finite(resource.getrlimit(resource.RLIMIT_NOFILE)[0])


def ceiling(port_kind: str) -> int:
    """Connections to this type of port are refused if their file descriptor is this number or higher."""
    limit = open_files_limit()
    # Under a very low limit the reserves shrink in proportion, or no client could connect at all.
    affordable = max(limit // 2, limit - 128)
    share = min(1.0, affordable / (RESERVED["client"] + _for_resources))
    return limit - int((RESERVED[port_kind] + _for_resources) * share)


def provide_descriptors(*, connections: int, for_resources: int) -> None:
    """Raise the soft limit on open files, and set how many descriptors to reserve for resources.

    Embedded nodes do not call this function, because the host program sets its own limit.
    """
    global _for_resources
    _for_resources = for_resources
    needed = connections + for_resources + RESERVED["client"]
    hard = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    for wanted in (_MACOS_OPEN_MAX, 2 * needed):
        if wanted > open_files_limit():
            with suppress(ValueError, OSError):  # macOS reports an unlimited hard limit, but rejects high values.
                resource.setrlimit(resource.RLIMIT_NOFILE, (min(wanted, _finite(hard)), hard))
    if open_files_limit() < needed:
        _LOG.warning(
            "open_files_limit_too_low",
            limit=open_files_limit(),
            needed=needed,
            next_step="raise the hard limit (ulimit -Hn, LimitNOFILE)",
        )


def _finite(limit: int) -> int:
    return sys.maxsize if limit == resource.RLIM_INFINITY else limit
