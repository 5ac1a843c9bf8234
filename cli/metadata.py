"""The metadata that the command line gives to the commands it submits."""

import os
from collections.abc import Iterable

from ..base.errors import CommandInvalid
from ..base.metadata import check_metadata, trace_context


def metadata_option(pairs: Iterable[str]) -> dict[str, str]:
    """Parse the values of ``--metadata``. Raises :class:`CommandInvalid`."""
    metadata: dict[str, str] = {}
    for pair in pairs:
        key, equals, value = pair.partition("=")
        if not equals:
            raise CommandInvalid(f"--metadata {pair!r:.70} is not KEY=VALUE")
        if metadata.setdefault(key.strip(), value) != value:
            raise CommandInvalid(f"--metadata gives {key!r:.70} two values")
    check_metadata(metadata)
    return metadata


def environment_trace() -> dict[str, str]:
    """The trace context that a parent process, such as a CI job, has left in TRACEPARENT and TRACESTATE."""
    return trace_context({name: os.environ.get(name.upper(), "") for name in ("traceparent", "tracestate")})
