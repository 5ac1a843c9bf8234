"""Uses up the file descriptors of the test's own process."""

import os
import resource
from collections.abc import Iterator
from contextlib import contextmanager, suppress

LIMIT = 512


@contextmanager
def exhausted() -> Iterator[None]:
    """Take every free descriptor below a lowered limit. Those that are closed meanwhile are free again."""
    before, held = resource.getrlimit(resource.RLIMIT_NOFILE), []
    resource.setrlimit(resource.RLIMIT_NOFILE, (LIMIT, before[1]))
    try:
        with suppress(OSError):
            while True:
                held.append(os.open(os.devnull, os.O_RDONLY))
        yield
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, before)
        for each in held:
            os.close(each)


@contextmanager
def forbidden() -> Iterator[None]:
    """Make every open fail, however many files are closed."""
    before = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (0, before[1]))
    try:
        yield
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, before)
