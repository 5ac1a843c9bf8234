"""Compares a node's running configuration with the one in its file."""

from collections.abc import Collection
from dataclasses import replace
from typing import Any

from ...base.errors import ConfigurationError
from ...base.settings import settings_of
from .settings import SECTIONS, NodeConfiguration

_READ_ONCE = ("cluster.join", "cluster.bootstrap", "cluster.incarnation", "cluster.initial_level")
"""These settings apply only to a new cluster or data directory, so changing them never calls for a restart."""


def applicable(running: NodeConfiguration, read: NodeConfiguration) -> tuple[NodeConfiguration, list[str]]:
    """Return ``running`` updated with the reloadable changes, and the names of changed settings that need a restart.

    Raises :class:`ConfigurationError` if the file describes another node.
    """
    if (read.cluster.id, read.node.id) != (running.cluster.id, running.node.id):
        raise ConfigurationError(
            f"the file is for node {read.node.id} of cluster {read.cluster.id}, "
            f"but this is node {running.node.id} of cluster {running.cluster.id}"
        )
    new = read.node
    node = replace(running.node, log_level=new.log_level, definitions=new.definitions, priority=new.priority)
    wanted = replace(running, node=node, peers=read.peers, resources=read.resources, sources=read.sources)
    wanted = replace(wanted, deliveries=read.deliveries)
    differing = [
        f"{section}.{key}"
        for section, kind in SECTIONS.items()
        if getattr(wanted, section) and getattr(read, section)
        for key, (field, _) in settings_of(kind).items()
        if getattr(getattr(wanted, section), field) != getattr(getattr(read, section), field)
    ]
    if (wanted.log is None) != (read.log is None):
        differing.append("log")
    return wanted, [key for key in differing if key not in _READ_ONCE]


def parts_of(configuration: NodeConfiguration) -> dict[str, Any]:
    """The parts of the configuration that a reload can change, keyed by their names in the file."""
    return {
        **{f"resources.{name}": each for name, each in configuration.resources.items()},
        **{f"sources.{name}": each for name, each in configuration.sources.items()},
        **{f"deliveries.{name}": each for name, each in configuration.deliveries.items()},
        **{f"peers.{name}": each for name, each in configuration.peers.items()},
        "node.log_level": configuration.node.log_level,
        "node.priority": configuration.node.priority,
    }


def only(configuration: NodeConfiguration, parts: Collection[str]) -> NodeConfiguration:
    """A copy of the configuration that keeps only the resources and sources named in ``parts``."""
    return replace(
        configuration,
        resources={name: each for name, each in configuration.resources.items() if f"resources.{name}" in parts},
        sources={name: each for name, each in configuration.sources.items() if f"sources.{name}" in parts},
    )
