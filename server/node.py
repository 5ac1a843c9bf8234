"""A node that uses real files, sockets, threads and the system clock."""

import asyncio
import os
import socket
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from dataclasses import replace
from functools import partial
from typing import Any

from msgspec.structs import replace as replace_fields

from ..api.status import Check, ConfigurationStatus, Tls
from ..base.errors import TransportError
from ..base.logs import get_logger
from ..base.principal import Certificate
from ..base.units import SECOND
from ..client.api import Client
from ..client.forwarding import ForwardingClient, PeerRoutes
from ..machines.replays.first_results import FirstResults
from ..machines.replays.watch import ReplayWatch, open_results
from ..machines.shared_log import staging_of
from ..outbox.dispatch.calls.runtime import LoopRuntime
from ..outbox.service.command_log import Lines
from ..raft.core.options import Options
from ..raft.node.loop import RaftLoop
from ..raft.node.runner import BlockingRunner, run_on
from ..raft.node.system import SystemClock
from ..sources.shortfall import check_tables
from ..storage.directory.identity import DataDirectory
from ..storage.disk import RealDisk
from ..storage.shortage import Shortage
from ..transport.address import dialable
from ..transport.backoff import SystemRandomness
from ..transport.forwarded import ForwardedConnection
from ..transport.listener import ClientListener
from ..transport.peers.link import PeerLimits
from ..transport.peers.network import PeerTransport
from ..transport.tls.credentials import NodeCredentials
from ..transport.wire.handshake import LocalNode
from .closing import Closing, Step, close_part
from .config.configured_node import ConfiguredNode
from .config.definitions import check_references, make_definitions, make_sources
from .config.doors import door_of
from .config.extensions import Extensions
from .config.listening import Listening
from .config.reload import Reloader
from .config.settings import NodeConfiguration, definitions_digest
from .config.tls import load_tls
from .disk_defaults import with_short_log
from .forwarding_watch import ForwardingWatch
from .loading import Loaded, load
from .ports import Ports, Settings
from .process.starting import Patience

_LOG = get_logger("fencepost")


class Server(ConfiguredNode):
    """The node that a configuration describes, as ``fencepost node`` and an embedding program run it."""

    transport: PeerTransport

    def __init__(
        self, configuration: NodeConfiguration, *, extensions: Extensions | None = None, loads_later: bool = False
    ) -> None:
        """With ``loads_later``, only the directory is opened, and :meth:`load` must follow."""
        extensions = extensions or Extensions()
        configuration = self.configuration = extensions.with_sources(configuration)
        self._closed_resources: set[str] = set()
        self.closing = Closing(self._drain_and_finish, self._close)
        self.last_steps: list[Step] = []
        """What a planned stop does after the hand-over. Each step bounds its own time."""
        self.closers: list[Callable[[], Any]] = []
        """Coroutine functions that close parts attached after the start."""
        self._was_dialled = False
        self._withdrawing: asyncio.Task[None] | None = None
        self.tls = load_tls(
            configuration,
            lambda certificate: self.gate.is_revoked(certificate.serial),
            lambda: self.transport.dialled_addresses(),
        )
        check_references(configuration, extensions)
        settings = _settings(configuration, extensions)
        platform = self._platform = extensions.platform
        event_loop = asyncio.get_running_loop()
        self.reloader = Reloader(self, extensions)
        self._listening = Listening(configuration, lambda: self.peers.current(), platform.resolver)
        sources = make_sources(configuration, os.environ)
        self._shortage = Shortage()
        self._disk = RealDisk(self._shortage.retry)
        directory = DataDirectory.open(
            configuration.node.data_dir,
            cluster_id=configuration.cluster.id,
            node_id=configuration.node.id,
            voters=configuration.voters,
            incarnation=configuration.cluster.incarnation,
            may_format=configuration.cluster.bootstrap or configuration.cluster.join,
            disk=platform.disk or self._disk,
            entropy=platform.entropy,
            shortage=self._shortage,
        )
        ports = Ports(
            directory=directory,
            event_loop=event_loop,
            clock=platform.clock or SystemClock(),
            randomness=platform.randomness or SystemRandomness(),
            transport=self._make_transport,
            runner=partial(self._make_runner, event_loop),
            log_writer=platform.log_writer,
            runtime=lambda: (
                extensions.runtime(event_loop, self._close_resources)
                if platform.threads
                else LoopRuntime(event_loop, event_loop)
            ),
            definitions=lambda: make_definitions(configuration, extensions),
            sources=sources,
            tls_status=lambda: Tls(mode="off") if self.tls is None else self.tls.status(),
            configuration_status=self._configuration_status,
            configuration_checks=self._further_checks,
            priority=lambda: self.configuration.node.priority,
            program_waits=extensions.program_waits,
            access_changed=None if self.tls is None else self.tls.recheck,
            handlers=(self.reloader,),
            machine=extensions.machine,
            proposals=staging.applier if (staging := staging_of(extensions.machine)) else None,
            records=extensions.records,
            while_loading=extensions.while_loading,
        )
        self._ports, self.settings, self.directory = ports, settings, directory
        if not loads_later:
            self._assemble(None)

    async def load(self) -> None:
        """Read the log and the snapshot on a thread, and assemble the node. A failure closes the directory."""
        runner, undo = self._ports.runner("loading"), ExitStack()
        undo.callback(self.directory.close)
        try:
            loaded = await run_on(runner, lambda: load(self._ports, self.settings, undo))
            results = await run_on(runner, lambda: self._open_results(loaded))
        except BaseException:
            # Close on the same thread, so that the directory stays locked while a cancelled load repairs the log.
            await run_on(runner, undo.close)
            raise
        else:
            self._assemble(loaded, results)
        finally:
            runner.stop()

    def _open_results(self, loaded: Loaded) -> FirstResults | None:
        staging = staging_of(self._ports.machine)
        return open_results(self.directory, staging, loaded.snapshot_store.newest()) if staging else None

    def _assemble(self, loaded: Loaded | None, results: FirstResults | None = None) -> None:
        configuration = self.configuration
        try:
            super().__init__(self._ports, self.settings, loaded)
            if self.staging is not None and results is not None:
                self.replays = ReplayWatch(self.loop, self.staging, results, self._ports.runner("results"))
                self.loop.observe(self.replays)
            self.routes = PeerRoutes(self.transport, configuration.node.client, lambda: self.raft.leader)
            self._forwarding = ForwardingWatch(self.raft, self.transport, self.client)
            self.http_port = None
            if configuration.node.http:
                from .http.app import NodePort  # Only a node with an HTTP address loads the HTTP libraries.

                self.http_port = NodePort(self, self._listening)
            self._listener = ClientListener(
                configuration.node.client,
                self.service,
                self.identity,
                connections_max=configuration.limits.client_connections,
                unread_bytes_max=configuration.limits.client_buffer_bytes,
                resolver=self._listening,
                tls=self.tls,
                door=door_of(configuration, "client"),
                gate=self.gate,
                require_running=self.require_running,
            )
        except BaseException:
            self.directory.close()
            raise

    def _make_runner(self, event_loop: asyncio.AbstractEventLoop, name: str) -> BlockingRunner:
        runner = self._platform.runner(event_loop, f"fencepost-{name}")
        if self._platform.threads:
            runner.run(self._shortage.serve_this_thread, lambda result, error: None)
        return runner

    def _make_transport(self, identity: LocalNode, loop: RaftLoop) -> PeerTransport:
        return PeerTransport(
            identity,
            self.configuration.node.peer,
            {},
            loop,
            known_instances=self.directory.known_instances(),
            remember_instance=self.directory.remember_instance,
            clock=self.clock,
            randomness=self._platform.randomness,
            resolver=self._listening,
            limits=PeerLimits().stretched(self.configuration.raft.election_timeout_ns / SECOND),
            on_failure=loop.fail,
            tls=self.tls,
            door=door_of(self.configuration, "peer"),
            forwarded=lambda: ForwardedConnection(self._listener),
        )

    def client(self, *, token: str = "", on_behalf_of: Certificate | None = None) -> Client:
        def local(address: str) -> socket.socket | None:
            return self._listener.connect_locally() if address == self.routes.own else None

        credentials = NodeCredentials(
            self.tls, token=token, on_behalf_of=on_behalf_of, local=local, forwarder=self.identity
        )
        return ForwardingClient(
            self.routes,
            cluster_id=self.configuration.cluster.id,
            credentials=credentials,
            clock=self._platform.clock,
            randomness=self._platform.randomness,
            resolver=self._platform.resolver,
        )

    async def start(self, patience: Patience | None = None) -> None:
        """Open the ports and join the cluster. With ``patience``, wait for ports that are not available yet."""
        if not self.directory.identity.needs_permission:
            await check_tables(self.configuration.sources.values())
        await self.reloader.start()
        if self.tls is not None:
            self.tls.start()
        # Take every address first, so that the node talks to nobody while it waits for one.
        bound = {}
        for key, port in (("peer", self.transport), ("client", self._listener), ("http", self.http_port)):
            if port is not None:
                await (patience or Patience()).retry(port.bind)
                bound[key] = port.hosts
        await self._listening.judge(bound)
        for problem in self._listening.problems().values():
            _LOG.warning("port_on_loopback", reason=problem)
        if self._platform.threads:
            self._shortage.begin()
        await self.transport.start()
        await self._listener.start()
        if self.http_port is not None:
            await self.http_port.start()
        if self.replays is not None:
            self.replays.start()
        self.loop.start()
        self.loop.failed.add_done_callback(self._withdraw)
        self._forwarding.start()
        _LOG.info(
            "node_started",
            node=self.directory.node_id,
            peer=self.configuration.node.peer,
            peer_hosts=self.transport.hosts,
            client=self._listener.address,
            http="" if self.http_port is None else self.http_port.address,
            created=self.directory.created,
        )
        if not self.loop.raft.configuration.members:
            address = self.identity.peer_address or dialable(self.configuration.node.peer, "THIS-HOST:0")
            command = f"fencepost member add {self.directory.node_id} {address}"
            _LOG.info("waiting_to_join", next_step=command)

    def _withdraw(self, _: object) -> None:
        """Make a failed node look to others as if its process had ended, although its program may run on.

        The peer port is closed, because peers elect at once only if their connections are refused. The other ports stay
        open, so that clients learn the cause when they connect again.
        """
        if not self.closing.begun:
            for connection in list(self._listener.connections):
                connection.finish("this node has stopped")
            self._withdrawing = asyncio.create_task(close_part("peer port", self.transport.close()))

    def _configuration_status(self) -> ConfigurationStatus:
        problem = self._listening.problems().get("peer", "")
        # Stop reporting the problem once a peer has connected, because a proxy or a tunnel must then lead to the port.
        self._was_dialled = self._was_dialled or bool(problem and self.transport.dialled_addresses())
        status = self.reloader.status()
        problems = [*status.problems, *self._forwarding.problems()]
        return replace_fields(status, problems=problems, loopback="" if self._was_dialled else problem)

    def _further_checks(self) -> dict[str, Check]:
        checks = self.reloader.readiness() | self._forwarding.readiness()
        try:
            self.require_running()
        except TransportError as error:
            return checks | {"admitting": Check(False, error.message), "leader": Check(False, "knows no leader")}
        if self.loop.is_removed():
            checks["admitting"] = Check(False, "removed from the cluster; to add it again, give it a new id")
        return checks

    async def close(self, *, hand_over: bool = False) -> None:
        """Return once the node is closed. With ``hand_over``, :meth:`drain` comes first. Safe to call twice."""
        await self.closing.run(drain=hand_over and not self.loop.stopped)

    async def _drain_and_finish(self) -> None:
        await self.drain()
        for step in self.last_steps:
            await step()

    async def _close(self) -> None:
        """Stop the Raft loop first, then connections, then effects, and the disk last. Each step has a timeout."""
        self.loop.stop()
        self._shortage.end()
        if self._withdrawing is not None:
            await asyncio.wait([self._withdrawing])
        for close in (
            *self.closers,
            *(() if self.http_port is None else (self.http_port.close,)),
            self._forwarding.close,
            self.reloader.close,
            self._listener.close,
            self.transport.close,
            *(() if self.tls is None else (self.tls.close,)),
            self.sources.close,
            self.runtime.close,
            self.export.close,
            self.snapshots.close,
            self.entries.close,
            *(() if self.replays is None else (self.replays.close,)),
            *(() if self.staging is None else (self.staging.host.close,)),
        ):
            await close_part(close.__qualname__, close())
        await self._close_resources()
        await close_part("log", self._close_storage())

    async def _close_storage(self) -> None:
        """Close the log, and only then unlock the directory, or a late write could damage the next process's log."""

        def close() -> None:
            try:
                self.writer.close()
            finally:
                self._disk.revoked = True
                self.directory.close()

        # Close on a new thread, because the disk may hang and the program may be keeping the loop's own threads busy.
        try:
            closing = asyncio.get_running_loop().run_in_executor(ThreadPoolExecutor(1, "fencepost-close"), close)
        except RuntimeError:  # Pools take no work once the main thread has ended, so close here.
            return close()
        await asyncio.shield(closing)

    async def _close_resources(self) -> None:
        """Close the resources.

        Runs on the effects loop once that is idle, and again on the node's loop for any left.
        """
        for name in [name for name in self.resources if name not in self._closed_resources]:
            await close_part(f"resource {name}", self.resources[name].close())
            self._closed_resources.add(name)


def _settings(configuration: NodeConfiguration, extensions: Extensions) -> Settings:
    if (staging := staging_of(extensions.machine)) and staging.keeps_files:
        configuration = with_short_log(configuration)
    election_timeout = configuration.raft.election_timeout_ns
    options = Options(
        election_timeout=election_timeout,
        heartbeat_interval=configuration.raft.heartbeat_ns,
        stall_bound=election_timeout,
        # Give up a leadership transfer after one election timeout, when an ordinary election would have started anyway.
        transfer_timeout=election_timeout,
        chunk_timeout=max(election_timeout, SECOND),
        snapshot_entries=configuration.snapshots.entries,
        snapshot_bytes=configuration.snapshots.payload_bytes,
        retained_entries=configuration.snapshots.retained,
        retained_bytes=configuration.snapshots.retained_payload_bytes,
        window_entries=configuration.storage.window,
        window_bytes=configuration.storage.window_payload_bytes,
        chunk_bytes=configuration.snapshots.chunk_bytes,
        lease_reads=extensions.lease_reads,
    )
    if staging and staging.applier.program.votes:  # Results wait for followers, so tell them of each commit at once.
        options = replace(options, commit_notice_delay=0)
    return Settings(
        options=options,
        peer_address=dialable(configuration.node.advertise or configuration.node.peer),
        client_address=configuration.node.client,
        peers=configuration.peers,
        retention=configuration.outbox.retention,
        foreign_on_end={
            (name, effect): on_end
            for name, declared in extensions.declared.items()
            if name not in configuration.resources and name not in extensions.resources
            for effect, on_end in declared.on_end.items()
        },
        drain_timeout_ns=configuration.outbox.drain_timeout_ns,
        waits_for_threads=extensions.waits_for_threads,
        segment_bytes=configuration.storage.segment_bytes,
        low_bytes=configuration.storage.low_bytes,
        snapshots_kept=configuration.snapshots.kept,
        initial_level=configuration.cluster.initial_level,
        log_commands=Lines(configuration.node.log_commands),
        stall_after_ns=configuration.outbox.stall_after_ns,
        definitions_digest=definitions_digest(configuration, extensions.described),
    )
