"""Builds and checks the resources and sources of a configuration, without connecting to any of them."""

import importlib
import os
from collections.abc import Mapping
from dataclasses import dataclass, field, replace

from ...base.errors import ConfigurationError
from ...outbox.dispatch.definition import Definition
from ...outbox.dispatch.policy import ActivationPolicy, DispatchPolicy, OnDead, RetryPolicy
from ...outbox.resource import Resource
from ...outbox.state.backlog_limits import Limits
from ...resources.common.errors import reason_of
from ...resources.common.on_end import on_end_problems, target_problems
from ...resources.common.registration import Finding, ResourceSettings, RetrySettings, burst_of
from ...resources.registry import calling
from ...sources.coordinator import Source
from .extensions import Extensions
from .file import NO_NODE, invalid
from .settings import NodeConfiguration


def make_resources(configuration: NodeConfiguration, environment: Mapping[str, str]) -> dict[str, Resource]:
    """The adapters by name. Raises :class:`ConfigurationError`."""
    made = {}
    for name, settings in configuration.resources.items():
        with calling(settings.kind, name):
            made[name] = settings.make(configuration.cluster.id, environment)
    return made


def make_definitions(configuration: NodeConfiguration, extensions: Extensions) -> dict[str, Definition]:
    """The definitions of the configuration's resources and the program's. Raises :class:`ConfigurationError`."""
    made = {name: _define(configuration, each) for name, each in configuration.resources.items()}
    made.update(extensions.resources)
    declared = extensions.declared
    return {name: declared[name].amend(each) if name in declared else each for name, each in made.items()}


def _define(configuration: NodeConfiguration, settings: ResourceSettings) -> Definition:
    """Effects that cannot be compiled are left out of the adapter, so that they do not keep the node from starting."""

    def make(wanted: ResourceSettings) -> Resource:
        return make_resources(replace(configuration, resources={wanted.name: wanted}), os.environ)[wanted.name]

    try:
        return _definition(settings, make(settings), {})
    except ConfigurationError:
        if not (left_out := _compile_errors(settings)):
            raise
    usable = {name: each for name, each in settings.effects.items() if name not in left_out}
    return _definition(settings, make(replace(settings, effects=usable)), left_out)


def _compile_errors(settings: ResourceSettings) -> dict[str, str]:
    errors = {}
    for name, effect in settings.effects.items():
        with calling(settings.kind, settings.name):
            try:
                settings.compile(name, effect)
            except ConfigurationError as error:
                errors[name] = reason_of(error, settings.name, name)
    return errors


def _definition(settings: ResourceSettings, resource: Resource, left_out: Mapping[str, str]) -> Definition:
    return Definition(
        resource,
        replace(_retry(settings), by_effect={name: _retry(each) for name, each in settings.retry_by_effect.items()}),
        DispatchPolicy(
            concurrency=settings.calls_at_once,
            slow_start=settings.slow_start,
            horizon_ns=settings.dispatch_horizon_ns,
            on_dead=OnDead(settings.on_dead_name),
            interval_ns=settings.interval_ns or 0,
            burst=burst_of(settings.interval_ns, settings.burst),
            limits=Limits(settings.max_pending, settings.max_pending_bytes),
        ),
        ActivationPolicy(settings.required, settings.activation_timeout_ns, settings.before_activation),
        settings.on_end,
        left_out,
    )


def _retry(settings: RetrySettings) -> RetryPolicy:
    return RetryPolicy(settings.max_attempts, settings.backoff_ns, settings.backoff_max_ns)


def check_references(configuration: NodeConfiguration, extensions: Extensions) -> None:
    """Check the follow-ups and deliveries of the file and the program together. Raises :class:`ConfigurationError`."""
    problems = _unknown_targets(configuration, extensions)
    if extensions.records is None and configuration.deliveries:
        if not configuration.source.name:
            raise ConfigurationError(
                f"the outbox has the deliveries {', '.join(configuration.deliveries)}, and this node has no Log",
                next_step="run it as  Node(settings, Log(path), outbox=outbox)",
            )
        problems += _without_log(configuration)
    if problems:
        raise invalid(configuration.source, problems)


def _without_log(configuration: NodeConfiguration) -> list[str]:
    remedy = "start it with [log] in its file, or with a Log in your program"
    return [f"deliveries.{name}: this node runs no log; {remedy}" for name in configuration.deliveries]


def _unknown_targets(configuration: NodeConfiguration, extensions: Extensions) -> list[str]:
    on_end = {
        (name, effect): target
        for given in (configuration.resources, extensions.declared)
        for name in given
        for effect, target in given[name].on_end.items()
    }
    effects = {name: set(each.effects) for name, each in configuration.resources.items()}
    effects |= {name: set(each.resource.effects) for name, each in extensions.resources.items()}
    problems = list(on_end_problems(on_end, effects))
    for name, each in configuration.deliveries.items():
        problems += target_problems(f"deliveries.{name}", each.resource, each.effect, effects)
    return problems


def make_sources(configuration: NodeConfiguration, environment: Mapping[str, str]) -> dict[str, Source]:
    """The sources by name. Raises :class:`ConfigurationError`."""
    sources = [each.resolved(environment) for each in configuration.sources.values()]
    return {
        each.name: Source(each.kind, each.connector(environment), each.wait_for_cancellations, each.keep_ns)
        for each in sources
    }


@dataclass
class Findings:
    """The results of checking the definitions. Each finding is one line that begins with the setting concerned."""

    problems: list[str] = field(default_factory=list)
    warnings: list[str] = field(default_factory=list)
    unusable: dict[str, list[str]] = field(default_factory=dict)
    """By resource, the warnings that prevent the resource, or one of its effects, from working in this process."""

    @property
    def errors(self) -> list[str]:
        """The findings that are errors for a node running in this process."""
        return [*self.problems, *(line for lines in self.unusable.values() for line in lines)]


def check_definitions(configuration: NodeConfiguration, *, strict: bool = False) -> tuple[list[str], list[str]]:
    """Return the problems and the warnings. With ``strict``, warnings that make a resource unusable are problems."""
    found, problems = examine(configuration), _unknown_targets(configuration, Extensions())
    if configuration.log is None and configuration.node.id != NO_NODE:
        (problems if strict else found.warnings).extend(_without_log(configuration))  # A program may bring the log.
    return problems + (found.errors if strict else found.problems), found.warnings


def examine(configuration: NodeConfiguration) -> Findings:
    """Check all definitions. This imports the users' handlers, so it may be slow."""
    importlib.invalidate_caches()  # A module may have been installed since the last import.
    found = Findings()
    for name, settings in configuration.resources.items():
        for finding in _findings(name, settings):
            line = f"resources.{name}{finding.key and '.'}{finding.key}: {finding.text}"
            (found.warnings if finding.warning else found.problems).append(line)
            if finding.warning and finding.unusable:
                found.unusable.setdefault(name, []).append(line)
    for source in configuration.sources.values():
        found.warnings += source.warnings(os.environ)
    return found


def _findings(name: str, settings: ResourceSettings) -> list[Finding]:
    findings = [
        Finding(key, f"the folder {path.parent} does not exist yet", warning=True)
        for key, path in settings.paths().items()
        if not path.parent.is_dir()
    ]
    if (command := settings.before_activation) and not command.is_installed():
        text = f"{command.arguments[0]} is missing or not executable"
        findings.append(Finding("before_activation", text, warning=True, unusable=True))
    with calling(settings.kind, name):
        return findings + [Finding(*each) for each in settings.check(os.environ)]
