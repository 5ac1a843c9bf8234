"""Builds and checks the resources of a configuration through their registrations. Connects to nothing."""

from __future__ import annotations

import os
from collections.abc import Mapping

from ..raft.ports import Resource
from ..resources.registry import calling
from .config import NodeConfiguration


def make_resources(configuration: NodeConfiguration, environment: Mapping[str, str]) -> dict[str, Resource]:
    """The adapters by name. Raises :class:`ConfigurationError`."""
    made = {}
    for name, settings in configuration.resources.items():
        with calling(settings.kind, name):
            made[name] = settings.make(configuration.cluster.id, environment)
    return made


def check_definitions(configuration: NodeConfiguration) -> tuple[list[str], list[str]]:
    """Problems and warnings, one line each."""
    problems: list[str] = []
    warnings: list[str] = []
    for name, settings in configuration.resources.items():
        for key, path in settings.paths().items():
            if not path.parent.is_dir():
                warnings.append(f"resources.{name}.{key}: the folder {path.parent} does not exist yet")
        if (command := settings.before_activation) and not command.is_installed():
            warnings.append(f"resources.{name}.before_activation: {command.arguments[0]} is missing or not executable")
        with calling(settings.kind, name):
            for key, text, warning in settings.check(os.environ):
                (warnings if warning else problems).append(f"resources.{name}{key and '.'}{key}: {text}")
    for source in configuration.sources.values():
        warnings += source.warnings(os.environ)
    return problems, warnings
