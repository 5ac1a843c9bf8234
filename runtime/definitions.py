"""Builds and checks the resources of a configuration through their registrations. Connects to nothing."""

from __future__ import annotations

import os
from collections.abc import Mapping

from ..raft.outbox.codec import OnEndByEffect
from ..raft.ports import Resource
from ..resources.common.on_end import on_end_problems
from ..resources.registry import calling
from .config import NodeConfiguration
from .config_file import invalid
from .parts import Parts


def make_resources(configuration: NodeConfiguration, environment: Mapping[str, str]) -> dict[str, Resource]:
    """The adapters by name. Raises :class:`ConfigurationError`."""
    made = {}
    for name, settings in configuration.resources.items():
        with calling(settings.kind, name):
            made[name] = settings.make(configuration.cluster.id, environment)
    return made


def checked_on_end(configuration: NodeConfiguration, parts: Parts) -> OnEndByEffect:
    """The ``on_end`` definitions of the file and of the program. Raises :class:`ConfigurationError`."""
    on_end, problems = _on_end(configuration, parts)
    if problems:
        raise invalid(configuration.source, problems)
    return on_end


def _on_end(configuration: NodeConfiguration, parts: Parts) -> tuple[OnEndByEffect, list[str]]:
    configured = configuration.resources
    on_end = {(name, effect): each for name in configured for effect, each in configured[name].on_end.items()}
    on_end.update(parts.on_end)
    effects = {name: set(each.effects) for name, each in configured.items()}
    effects |= {name: set(each.effects) for name, each in parts.resources.items()}
    return on_end, list(on_end_problems(on_end, effects))


def check_definitions(configuration: NodeConfiguration) -> tuple[list[str], list[str]]:
    """Problems and warnings, one line each."""
    _, problems = _on_end(configuration, Parts())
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
