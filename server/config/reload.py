"""Changes a running node: on a reload, and when a secret's file changes. Also checks the definitions at start.

Whatever can fail or block (reading files, importing handlers, making adapters) happens first, on a thread. The result
is then applied in one step on the node's loop, so a change is applied completely or not at all.
"""

import asyncio
import os
import zlib
from collections.abc import Callable, Coroutine
from dataclasses import dataclass, field, replace
from typing import Any

from ...api.method import serves
from ...api.reload import Reloaded, ReloadNode
from ...api.status import Check, ConfigurationStatus
from ...base.errors import ConfigurationError, TransportError
from ...base.logs import get_logger
from ...base.replies import Reply
from ...outbox.capabilities import capabilities
from ...outbox.dispatch.definition import Definition
from ...resources.common.secret_files import POLL_S, file_contents, secret_files
from ...sources.coordinator import Source
from .changes import applicable, only, parts_of
from .configured_node import ConfiguredNode
from .definitions import Findings, check_references, examine, make_definitions, make_sources
from .extensions import Extensions
from .file import load
from .settings import NodeConfiguration, definitions_digest

Secrets = dict[str, tuple[str, ...]]
"""The contents of the secret files of each resource and source."""

_LOG = get_logger("fencepost")

RECHECK_S = 10.0
"""How often the definitions are checked again while a resource is unusable."""
START_CHECK_S = 10.0
"""How long the start waits for the first check. A slow import must not keep the node out of its cluster."""
DRAIN_WAIT_S = 5.0
"""How long a reload waits for changed resources to drain before it replies."""
EXAMINE_WAIT_S = 5.0
"""After the drain, how long a leader waits for its resources to report which effects are unusable."""


@dataclass
class Change:
    """A validated configuration change, with its new adapters already built."""

    configuration: NodeConfiguration
    digest: str
    secrets: Secrets
    definitions: dict[str, Definition | None]
    sources: dict[str, Source | None]
    """The new and changed sources, and None for each removed one. ``definitions`` holds the same for resources."""
    renewed: list[str]
    needs_restart: list[str] = field(default_factory=list)
    warnings: list[str] = field(default_factory=list)


class Reloader:
    """Applies changes of the configuration and of secret files to a running node.

    Create the reloader before the node's resource adapters. Otherwise it could miss a secret that changes in between.
    """

    def __init__(self, node: ConfiguredNode, extensions: Extensions) -> None:
        self._node = node
        self._extensions = extensions
        self._secrets = _read_secrets(node.configuration)
        self._lock = asyncio.Lock()
        self._tasks: set[asyncio.Task[Any]] = set()
        self._watching: asyncio.Task[None] | None = None
        self._findings = Findings()
        self._secret_errors: dict[str, str] = {}
        self._needs_restart: list[str] = []
        self._error = ""

    async def start(self) -> None:
        if self._node.configuration.resources:
            await asyncio.wait([self._spawn(self._check())], timeout=START_CHECK_S)
        self._watch()

    async def close(self) -> None:
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)

    def status(self) -> ConfigurationStatus:
        problems = [*self._findings.errors, *self._secret_errors.values()]
        running = self._node.configuration
        # A failed command whose output is redirected leaves the file empty. No resource's health is left to show that.
        if running.node.definitions and not (running.resources or running.sources or self._extensions.resources):
            problems.append(f"{running.node.definitions} defines nothing, so nothing is relayed or executed")
        defined = sorted((name, each.definition) for name, each in self._node.effects.managed.items())
        rules = " ".join(f"{name} {each.retry.max_attempts} {each.dispatch.on_dead}" for name, each in defined)
        giving_up = f"{zlib.crc32(rules.encode()):08x}"
        return ConfigurationStatus(problems, self._needs_restart, self._error, giving_up=giving_up)

    def readiness(self) -> dict[str, Check]:
        """Report the node as not ready if it cannot use every effect of a required resource, even as a follower.

        The node goes on with the other effects, but a rolling release stops before it reaches the next node.
        """
        resources, unusable = self._node.configuration.resources, self._findings.unusable
        lines = [line for name, lines in unusable.items() if resources[name].required for line in lines]
        for name, managed in self._node.effects.managed.items():
            left_out = managed.definition.left_out if managed.definition.activation.required else {}
            lines += [f"resources.{name}.effects.{effect}: {why}" for effect, why in left_out.items()]
        return {"definitions": Check(False, "; ".join(lines))} if lines else {}

    # -- reload -----------------------------------------------------------------------------------

    @serves(ReloadNode)
    def serve(self, request: ReloadNode, reply: Reply[Reloaded]) -> None:
        """Start a reload, which continues even if the caller disconnects."""

        def ended(task: asyncio.Task[Reloaded]) -> None:
            error = TransportError("this node is stopping") if task.cancelled() else task.exception()
            reply(None if error else task.result(), error)

        self._spawn(self._reload(request.dry_run)).add_done_callback(ended)

    def request(self) -> None:
        """Start a reload without a reply, as for SIGHUP. The result appears in the log and the status."""

        def ended(_: Reloaded | None, error: BaseException | None) -> None:
            if isinstance(error, Exception) and not isinstance(error, ConfigurationError | TransportError):
                _LOG.error("reload_failed", exc_info=error)

        self.serve(ReloadNode(), ended)

    async def _reload(self, dry_run: bool) -> Reloaded:
        async with self._lock:
            before = parts_of(self._node.configuration)
            try:
                change = await self._blocking(self._prepare)
            except ConfigurationError as error:
                refusal = self._refusal(error)
                if not dry_run:
                    # Keep no error for a node without a file, because no later reload could clear it.
                    self._error = "; ".join(refusal.tried) if self._node.configuration.source.name else self._error
                    _LOG.error("reload_refused", error=refusal.message, problems=list(refusal.tried))
                raise refusal from error
            result = Reloaded(
                node_id=change.configuration.node.id,
                dry_run=dry_run,
                added=[part for part in change.renewed if part not in before],
                changed=[part for part in change.renewed if part in before],
                removed=sorted(before.keys() - parts_of(change.configuration).keys()),
                draining=[],
                needs_restart=change.needs_restart,
                warnings=change.warnings,
                definitions_digest=change.digest,
            )
            if dry_run:
                result.warnings += self._unusable_effects(but=[*change.renewed, *result.removed])
                return result
            self._apply(change)
            self._needs_restart, self._error = change.needs_restart, ""
            self._forget_findings([*change.renewed, *result.removed])
            _LOG.info("reloaded", added=result.added, changed=result.changed, removed=result.removed)
            if change.needs_restart:
                _LOG.warning("restart_needed", settings=change.needs_restart)
            self._watch()
        result.draining = await self._drained()
        result.warnings += await self._examined(change.renewed, result.draining)
        return result

    async def extend(self, add_to: Callable[[Extensions, NodeConfiguration], Extensions]) -> None:
        """Reload the program's own definitions, which can only grow. A refusal appears in the log and the status."""
        async with self._lock:
            old, running = self._extensions, self._node.configuration
            try:
                new = add_to(old, running)
                sources, deliveries = {**new.sources, **running.sources}, {**new.deliveries, **running.deliveries}
                wanted = replace(running, sources=sources, deliveries=deliveries)
                check_references(wanted, new)
                added = sorted(parts_of(wanted).keys() - parts_of(running).keys())
                change = self._make(wanted, added, _read_secrets(wanted) | self._secrets)
            except ConfigurationError as error:
                self._error = "; ".join(error.tried) or error.message
                _LOG.error("reload_refused", error="the program's new definitions are unusable", problems=[self._error])
                return
            changed = {name: each for name, each in new.resources.items() if each is not old.resources.get(name)}
            change.definitions |= make_definitions(only(wanted, []), replace(new, resources=changed))
            change.digest = definitions_digest(wanted, new.described)
            self._extensions, self._error = new, ""
            self._apply(change)
            _LOG.info("reloaded", added=added, changed=[f"resources.{name}" for name in changed], removed=[])
            self._watch()
        await self._drained()

    async def _drained(self) -> list[str]:
        """Wait briefly for the changed resources to be replaced. Returns those that still drain."""
        waiting = self._node.effects.replacements.waiting
        await _wait_while(lambda: waiting, DRAIN_WAIT_S)
        return [f"resources.{name}" for name in sorted(waiting)]

    async def _examined(self, renewed: list[str], draining: list[str]) -> list[str]:
        """Warnings about the unusable effects. Only a leader finds any, because only it opens the resources."""
        sessions = self._node.effects.sessions

        def unanswered() -> list[str]:
            claiming = {f"resources.{each.name}" for each in sessions() if each.claiming and not each.claim_failures}
            checking = {f"resources.{each.name}" for each in sessions() if each.unusable.is_checking}
            return sorted((claiming.intersection(renewed) | checking).difference(draining))

        for session in sessions():
            session.check_effects()
        await _wait_while(unanswered, EXAMINE_WAIT_S)
        late = [f"{part}: its effects have not been checked yet; see:  fencepost status" for part in unanswered()]
        return [*self._unusable_effects(but=draining), *late]

    def _unusable_effects(self, *, but: list[str]) -> list[str]:
        lines = []
        for session in self._node.effects.sessions():
            if (part := f"resources.{session.name}") not in but:
                missing = dict.fromkeys(capabilities(session.resource).missing_effects, "the target does not have it")
                for effect, reason in sorted((missing | session.unusable.reasons).items()):
                    lines.append(f"{part}.effects.{effect} is unusable, so its commands wait: {reason}")
        return lines

    def _prepare(self) -> Change:
        """Read and check the file, and build the new adapters. Raises :class:`ConfigurationError`."""
        running = self._node.configuration
        if not running.source.name:
            raise ConfigurationError("this node was configured by its program, and has no file")
        read = self._extensions.with_sources(load(running.source, overrides=running.overrides))
        wanted, needs_restart = applicable(running, read)
        if twice := sorted((wanted.resources.keys() - running.resources.keys()) & self._extensions.resources.keys()):
            raise ConfigurationError(f"the resources {twice} are also defined by the program")
        before, secrets = parts_of(running), _read_secrets(wanted)
        renewed = [
            part
            for part, each in sorted(parts_of(wanted).items())
            if each != before.get(part) or secrets.get(part) != self._secrets.get(part)
        ]
        check_references(wanted, self._extensions)
        findings = examine(only(wanted, renewed))
        if findings.errors:
            raise ConfigurationError("its definitions cannot be used", tried=findings.errors)
        change = self._make(wanted, renewed, secrets)
        change.needs_restart, change.warnings = needs_restart, findings.warnings
        return change

    def _make(self, wanted: NodeConfiguration, renewed: list[str], secrets: Secrets) -> Change:
        running, new = self._node.configuration, only(wanted, renewed)
        # The program's own resources stay as they are.
        definitions = make_definitions(new, replace(self._extensions, resources={}))
        return Change(
            wanted,
            definitions_digest(wanted, self._extensions.described),
            secrets,
            {name: None for name in running.resources if name not in wanted.resources} | definitions,
            {name: None for name in running.sources if name not in wanted.sources} | make_sources(new, os.environ),
            renewed,
        )

    def _refusal(self, error: ConfigurationError) -> ConfigurationError:
        node, source = self._node.configuration.node.id, self._node.configuration.source
        return ConfigurationError(
            f"{node} cannot reload {source if source.name else 'its configuration'}; nothing was changed",
            tried=error.tried or [error.message],
            next_step="correct it, then:  fencepost node reload" if source.name else "restart the program",
        )

    def _apply(self, change: Change) -> None:
        node, self._secrets = self._node, change.secrets
        before, node.configuration = node.configuration, change.configuration
        settings = replace(node.settings, peers=change.configuration.peers, definitions_digest=change.digest)
        node.reconfigure(settings, change.definitions, change.sources)
        self._extensions.reconfigured(before, change.configuration)

    def _forget_findings(self, parts: list[str]) -> None:
        """Drop earlier warnings about the resources and sources in ``parts``, which have passed a check or are gone."""
        found, prefixes = self._findings, tuple(part + end for part in parts for end in ".:")
        found.problems = [line for line in found.problems if not line.startswith(prefixes)]
        found.unusable = {name: lines for name, lines in found.unusable.items() if f"resources.{name}" not in parts}
        self._secret_errors = {part: text for part, text in self._secret_errors.items() if part not in parts}

    # -- checks and secrets -------------------------------------------------------------------------

    async def _check(self) -> None:
        """Check the running definitions. A problem does not stop the node, which is still useful as a voter."""
        configuration = self._node.configuration
        try:
            findings = await self._blocking(lambda: examine(configuration))
        except ConfigurationError as error:
            findings = Findings([error.message])
        if configuration is self._node.configuration:
            for line in findings.errors:
                if line not in self._findings.errors:
                    _LOG.error("definition_unusable", problem=line)
            self._findings = findings
        if findings.unusable:
            self._spawn(self._check_later())

    async def _check_later(self) -> None:
        await asyncio.sleep(RECHECK_S)
        await self._check()

    def _watch(self) -> None:
        if self._watching is None and self._secrets:
            self._watching = self._spawn(self._watch_secrets())

    async def _watch_secrets(self) -> None:
        """Apply a changed secret once two consecutive reads agree, since a file may be read while half written."""
        previous = self._secrets
        while True:
            await asyncio.sleep(POLL_S)
            async with self._lock:
                current = await self._blocking(lambda: _read_secrets(self._node.configuration))
                for part, contents in current.items():
                    if contents == self._secrets[part]:
                        self._secret_errors.pop(part, None)
                    elif contents == previous.get(part):
                        await self._renew(part, contents)
            previous = current

    async def _renew(self, part: str, contents: tuple[str, ...]) -> None:
        secrets = {**self._secrets, part: contents}
        try:
            change = await self._blocking(lambda: self._make(self._node.configuration, [part], secrets))
        except ConfigurationError as error:
            text = f"{error.message}; the previous secret is still in use"
            if self._secret_errors.get(part) != text:
                _LOG.error("secret_unusable", part=part, error=text)
            self._secret_errors[part] = text
        else:
            self._apply(change)
            self._secret_errors.pop(part, None)
            _LOG.info("secret_changed", part=part)

    def _spawn[T](self, work: Coroutine[Any, Any, T]) -> asyncio.Task[T]:
        task = asyncio.get_running_loop().create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        return task

    async def _blocking[T](self, work: Callable[[], T]) -> T:
        return await asyncio.to_thread(work) if self._extensions.platform.threads else work()


async def _wait_while(condition: Callable[[], object], seconds: float) -> None:
    loop = asyncio.get_running_loop()
    deadline = loop.time() + seconds
    while condition() and loop.time() < deadline:  # noqa: ASYNC110 - short and rare
        await asyncio.sleep(0.01)


def _read_secrets(configuration: NodeConfiguration) -> Secrets:
    return {part: file_contents(each) for part, each in parts_of(configuration).items() if any(secret_files(each))}
