"""The ``Log`` that the ``[log]`` of a node's file describes."""

from typing import Any

from ..base.errors import ConfigurationError
from ..base.units import SECOND
from ..server.config.settings import NodeConfiguration
from .log.log import Log


def machine_of[M](configuration: NodeConfiguration, given: M | None) -> M | Log[Any] | None:
    """The file's log, or else the program's machine. Raises :class:`ConfigurationError` if there are both."""
    if (settings := configuration.log) is None:
        return given
    path = settings.path_in(configuration.node.data_dir)
    if given is not None:
        # If either were ignored, the node would lose its limits, or begin again with another file.
        raise ConfigurationError(
            f"{configuration.source} has [log], but the program passes a machine too, and a node can run only one",
            next_step=f"pass no machine, or remove [log]; to keep its records, pass Log({str(path)!r}, ...)",
        )
    max_age_s = None if settings.max_age_ns is None else settings.max_age_ns / SECOND
    return Log(path, max_age=max_age_s, max_bytes=settings.max_bytes)
