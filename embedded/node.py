"""A cluster node embedded in an application."""

import asyncio
import os
from collections.abc import AsyncGenerator, Callable, Collection, Iterable
from contextlib import aclosing, closing
from dataclasses import replace
from functools import partial
from pathlib import Path
from types import TracebackType
from typing import IO, Any, Literal, cast, overload
from uuid import UUID

from ..api.cluster import TransferLeader
from ..api.hold import Released
from ..api.members import Member, Membership
from ..api.proposals.codec import Codec, checked, fields_of
from ..api.proposals.envelope import Envelope, ProposalRetention, checked_retention, encode_envelope, wrap
from ..application.outbox import Outbox
from ..application.runtimes import Runtime
from ..base.errors import ConfigurationError, OutcomeUnknown, TransportError
from ..base.owner_loop import OwnerLoop, iterates_on_owner_loop, on_owner_loop
from ..base.times import Duration, optional_seconds, seconds
from ..base.units import SECOND
from ..client.api import TTL_S
from ..client.backup import Backup, save_from_node
from ..client.command import check_id
from ..client.holder import Campaign
from ..machines.applying.applier import ProposalApplier
from ..machines.applying.program import Policy
from ..machines.hosts.disk.host import DiskHost
from ..machines.hosts.disk.state import DiskApplier, DiskState
from ..machines.hosts.interface import MachineHost, no_query
from ..machines.hosts.memory.captures import SavedState
from ..machines.hosts.memory.host import MemoryHost
from ..machines.hosts.memory.restoring import Restorer
from ..machines.hosts.memory.reuse import MachineUse, acquire, check_methods, make_initial
from ..machines.hosts.memory.state import EmbeddedMachine
from ..machines.hosts.staging import Staging
from ..machines.machine_codecs import codecs_of
from ..machines.protocols import AnyMachine, DiskStateMachine
from ..outbox.dispatch.calls.timeouts import DRAIN_TIMEOUT_NS
from ..outbox.status import STALL_AFTER_NS
from ..raft.node.runner import BlockingRunner, run_on
from ..server.calls.enqueued_commands import untyped_result
from ..server.config.extensions import Extensions, Platform, own_thread
from ..server.node import Server
from ..server.process.starting import Patience
from ..server.values import Applied, Leadership, LogEntry, NodeStatus
from .configured_log import machine_of
from .following import follow
from .last_snapshot import LastSnapshot
from .log.log import Log
from .replay_guard import ReplayGuard
from .running_node import RunningNode, is_in_use_here
from .settings import NodeSettings, configuration_of
from .single import ADDRESS, SingleNode
lazy from .asgi import MountedApp

TIMEOUT_S = 30.0
"""Default timeout of proposals, submissions and reads."""
DEFAULT_RETENTION = ProposalRetention()


class Node[C, R]:
    """A cluster node in this process. Enter it once with ``async with``; it runs on that event loop.

    ``settings`` is a :class:`NodeSettings` or the path of a configuration file, which may also define resources.
    ``machine`` is a :class:`Log`, a :class:`DiskStateMachine`, or a :class:`StateMachine` in its initial state; one
    that an earlier node used is reset to its initial snapshot. ``commands`` and ``results`` are the codecs of its
    proposals and results, by default msgpack for the types in the annotations of ``apply``. Methods may be called from
    any event loop in the process. If the file has ``[log]``, the node runs that log, and takes no ``machine``.

    If the disk or the state machine fails, the node stops and pending calls fail. The error is raised by
    :meth:`stopped`, by later calls, and on leaving ``async with``.
    """

    @overload
    def __init__(
        self: Node[Any, Any],
        settings: NodeSettings | Path | str,
        machine: None = None,
        *,
        outbox: Outbox | None = None,
        lease_reads: bool = False,
        start_wait_s: Duration | None = ...,
    ) -> None: ...

    @overload
    def __init__(
        self: Node[Any, Any],
        settings: NodeSettings | Path | str,
        machine: Log[Any],
        *,
        outbox: Outbox | None = None,
        retention: ProposalRetention = ...,
        on_error: Literal["abandon", "stop"] | None = None,
        skip_entries: Collection[int] = (),
        hold_version: bool = False,
        snapshot_at_stop: bool = False,
        lease_reads: bool = False,
        start_wait_s: Duration | None = ...,
    ) -> None: ...

    @overload
    def __init__(
        self,
        settings: NodeSettings | Path | str,
        machine: AnyMachine[C, R],
        *,
        outbox: Outbox | None = None,
        commands: Codec[C] | None = None,
        results: Codec[R] | None = None,
        retention: ProposalRetention = ...,
        on_error: Literal["abandon", "stop"] | None = None,
        skip_entries: Collection[int] = (),
        hold_version: bool = False,
        snapshot_at_stop: bool = False,
        lease_reads: bool = False,
        start_wait_s: Duration | None = ...,
    ) -> None: ...

    def __init__(
        self,
        settings: NodeSettings | Path | str,
        machine: AnyMachine[C, R] | Log[Any] | None = None,
        *,
        outbox: Outbox | None = None,
        commands: Codec[C] | None = None,
        results: Codec[R] | None = None,
        retention: ProposalRetention = DEFAULT_RETENTION,
        on_error: Literal["abandon", "stop"] | None = None,
        skip_entries: Collection[int] = (),
        hold_version: bool = False,
        snapshot_at_stop: bool = False,
        lease_reads: bool = False,
        start_wait_s: Duration | None = None,
    ) -> None:
        """``lease_reads`` allows ``consistency="lease"`` reads without a quorum round trip. Use the same value on every
        node (docs/guarantees.md). The start waits ten seconds, or ``start_wait_s``, for a
        directory or port that is still taken, and for a secret or certificate. Raises :class:`ConfigurationError`.

        ``on_error`` says what follows an exception in ``apply`` or a migration. A :class:`SqliteMachine` abandons that
        entry by default. Other machines stop by default, and are rebuilt if they abandon one. ``skip_entries`` are the
        log indexes of proposals to abandon without trying them; give it to every node. With ``hold_version``, the
        machine's version rises only on ``fencepost machine upgrade``.

        A planned stop takes a snapshot of a machine in memory, which the next start uses only if the replay differs.
        With ``snapshot_at_stop``, it always does, and replays nothing. A machine on disk ignores the option.
        """
        self._configuration = configuration_of(settings)
        machine = machine_of(self._configuration, machine)
        self._retention = checked_retention(retention)
        self._lease_reads, self._snapshot_at_stop = lease_reads, snapshot_at_stop
        self._outbox = outbox
        self._host: MachineHost | None = None
        self._machine: ProposalApplier[C, R] | None = None
        self._user_machine = machine
        self._log = machine if isinstance(machine, Log) else None
        machine = cast("AnyMachine[C, R] | None", machine if self._log is None else self._log._machine)
        if machine is not None:
            check_methods(machine)
            self._commands, self._results = codecs_of(machine, commands, results)
            self._fields = fields_of(self._commands)
            policy = Policy(on_error, skip_entries, hold_version, self._retention)
            if isinstance(machine, DiskStateMachine):
                applier = DiskApplier(machine, self._commands, self._results, policy)
                self._host = DiskHost(DiskState(machine, applier))
            else:
                adapter = EmbeddedMachine(machine, self._commands, self._results, policy)
                self._host = MemoryHost(machine, adapter, self._initial_state)
            self._machine = self._host.applier
        self._running_node: RunningNode | None = None
        self._owner_loop: OwnerLoop | None = None
        self._use: MachineUse | None = None
        self._platform = Platform()
        self._runtime: Runtime = own_thread
        self._before_start: Callable[[RunningNode], None] = lambda running: None
        """A hook that may refuse the start. It runs after the log is read, and before anything is written to it."""
        self._start_wait_s = optional_seconds(start_wait_s)
        self._patience = Patience()
        self._starting = asyncio.Lock()

    @staticmethod
    def single(
        data_dir: Path | str,
        *,
        outbox: Outbox,
        address: str = ADDRESS,
        http: bool = True,
        create_tables: bool = False,
        stall_after_s: Duration = STALL_AFTER_NS / SECOND,
        drain_timeout_s: Duration = DRAIN_TIMEOUT_NS / SECOND,
        insecure: bool = False,
    ) -> SingleNode:
        """A cluster of one node, for an application's lifespan (docs/production.md).

        Of the processes that enter it with the same ``data_dir``, one runs the node, and another takes over when that
        one ends. With ``async with``, async handlers run on the caller's loop, unless the outbox has ``handlers_on``.

        ``address`` is the peer address. Clients use the port 100 above it and, with ``http``, the status page and HTTP
        API the port 200 above. ``create_tables`` creates the sources' tables, for applications without migrations.
        ``stall_after_s``, ``drain_timeout_s`` and ``insecure`` are as in :class:`NodeSettings`.
        """
        settings = {"stall_after_s": stall_after_s, "drain_timeout_s": drain_timeout_s, "insecure": insecure}
        return SingleNode(Node, Path(data_dir), outbox, address, http, create_tables, **settings)

    # -- lifecycle ----------------------------------------------------------------------------------

    async def __aenter__(self) -> Node[C, R]:
        """Open the log and start the node. Raises :class:`ConfigurationError` or :class:`StorageError`."""
        if self._running_node is not None or self._starting.locked():
            raise ConfigurationError(
                "a node can only be entered once", next_step="create a new Node with the same data_dir"
            )
        extensions = self._added_to(Extensions(platform=self._platform, runtime=self._runtime, waits_for_threads=True))
        if self._user_machine is not None:
            self._use = acquire(self._user_machine)
        is_in_vain = is_in_use_here(self._configuration.node.data_dir)
        try:
            await self._start(extensions, Patience(0 if is_in_vain else self._start_wait_s), self._before_start)
        except BaseException:
            await self.close(hand_over=False)
            raise
        return self

    def _added_to(self, extensions: Extensions) -> Extensions:
        """Add this node's machine and outbox to what the process gives it."""
        extensions = replace(
            extensions,
            machine=Staging(self._host) if self._host else None,
            records=None if self._log is None else self._log._port,
            program_waits=lambda: self._running_node is not None and self._started.submissions.awaited.has_waiters(),
            lease_reads=self._lease_reads,
        )
        return extensions if self._outbox is None else self._outbox._add_to(extensions, self._configuration)

    async def _start(self, extensions: Extensions, patience: Patience, loaded: Callable[[RunningNode], None]) -> None:
        """Call ``loaded`` once the log is read. The caller must close the node, also if this fails."""
        configuration, outbox = self._configuration, self._outbox
        self._owner_loop, self._patience = OwnerLoop(), patience
        in_memory = self._host if isinstance(self._host, MemoryHost) else None
        make_runner = partial(self._platform.runner, asyncio.get_running_loop(), "fencepost-initial-state")
        async with self._starting:
            if in_memory and self._use:
                await make_initial(self._user_machine, self._use, Path(configuration.node.data_dir), make_runner())
                in_memory.applier.reads_at_once = self._use.saved is not None and self._use.saved.needs_loop
                if in_memory.applier.program.abandons:
                    self._initial_state()
            decode = untyped_result if outbox is None else outbox._decode_result
            make = partial(RunningNode.open, configuration, extensions, self._host, TIMEOUT_S, decode)
            running = self._running_node = await patience.retry(make, secrets_of=configuration)
            loaded(running)
            if in_memory and self._use:
                await self._guard_replay(running.server, in_memory, self._use, make_runner)
            if self._log is not None and self._host is not None:
                self._log._run_on(self, running, self._host)
            if outbox is not None:
                outbox._bind(running.submissions)
            await running.start(patience)

    async def _guard_replay(
        self, server: Server, host: MemoryHost, use: MachineUse, make_runner: Callable[[], BlockingRunner]
    ) -> None:
        machine = self._user_machine
        last = LastSnapshot(server, machine, host, use, make_runner, replaces_log=self._snapshot_at_stop)
        with closing(Restorer(machine, server.directory.path, make_runner())) as tool:
            found = await run_on(tool.runner, last.read)
            await ReplayGuard(machine, host.applier, use, server).start(tool, found[1] if found else None)
        last.start(found)

    def _initial_state(self) -> SavedState:
        if self._use is None or self._use.saved is None or self._use.initial is None:
            raise ConfigurationError(
                f"{type(self._user_machine).__name__} cannot be rebuilt, because it gives no snapshot",
                next_step='correct its snapshot(), or pass on_error="stop"',
            )
        return self._use.saved

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self.close()
        if error is None:
            self._started.raise_if_failed()

    @on_owner_loop
    async def close(self, *, hand_over: bool = True) -> None:
        """Stop the node, as leaving ``async with`` does. Every call returns once it is closed.

        With ``hand_over``, finish running effects and transfer leadership first; otherwise the other nodes wait for an
        election timeout. Plain handlers get the rest of their timeout, because the process could not exit before them,
        and all other effects get ``drain_timeout_s``. The rest takes a few seconds at most, or up to 20 more for the
        snapshot of a large state in memory. Pending calls fail with an error that says whether they may have taken
        effect.
        """
        self._patience.stop.set()
        async with self._starting:  # Wait for a start that is in progress to end.
            running = self._running_node
        try:
            if running is not None:
                try:
                    if hand_over and self._log is not None:
                        await self._log._sender.close_savers(None)
                finally:
                    await running.server.close(hand_over=hand_over)
        finally:
            if running is not None and self._outbox is not None:
                self._outbox._release(running.submissions)
            use, self._use = self._use, None
            if use is not None and self._machine is not None:
                # If ``apply`` raised, the applied count did not rise, but the machine's state may still have changed.
                raised = running is not None and bool(running.failure or running.server.applier.condition.reason)
                use.release(changed=raised or self._machine.applied > 0 or self._machine.version > 1)

    @on_owner_loop
    async def stopped(self) -> None:
        """Wait until the node is closed or removed from its cluster (``status.removed``), or raise its failure."""
        running = self._started
        while not running.watch.ended and not running.watch.removed:
            await running.watch.leadership_changed()
        running.raise_if_failed()

    @property
    def _started(self) -> RunningNode:
        if self._running_node is None:
            raise ConfigurationError("the node was not started", next_step="async with Node(...) as node")
        return self._running_node

    @property
    def _running(self) -> RunningNode:
        running = self._running_node or self._started
        running.check()
        return running

    # -- proposals -----------------------------------------------------------------------------------

    async def propose(
        self,
        command: C,
        *,
        id: str | UUID | None = None,
        timeout_s: Duration | None = None,
    ) -> Applied[R]:
        """Commit and apply a proposal. Works on any node. ``timeout_s`` defaults to 30 seconds.

        With an ``id`` the proposal is applied once, across nodes, failovers and restarts, and repeats return the first
        result until the id expires (:class:`ProposalRetention`). Without one, a lost response leaves the outcome
        unknown.

        Raises :class:`CommandInvalid`, :class:`OperationIdReused` or :class:`OperationIdExpired` (refused);
        :class:`NoLeader`, :class:`Busy` or :class:`LeadershipLost` (not applied, safe to retry);
        :class:`OutcomeUnknown`; :class:`ResultLost`; :class:`ProposalRejected`; :class:`ProposalAbandoned`;
        or the error that stopped the node.
        """
        if (owner := self._owner_loop) is not None and owner.is_elsewhere():
            return await owner.run(Node.propose(self, command, id=id, timeout_s=timeout_s))
        running = self._running
        if self._machine is None:
            raise ConfigurationError("this node has no state machine", next_step="Node(settings, machine)")
        operation_id = check_id(id)
        data = checked(self._commands, command, "proposal")
        entry = encode_envelope(Envelope(operation_id, self._retention if operation_id else None, data))
        fields = self._fields
        wrapped = None if fields is None else lambda sent: wrap(sent, fields.dispensable(data))
        return await running.submissions.propose(
            entry, operation_id, self._results, optional_seconds(timeout_s), wrapped
        )

    async def read[T](
        self,
        query: Callable[[], T] | Callable[[Any], T],
        *,
        consistency: str = "linearizable",
        timeout_s: Duration | None = None,
    ) -> T:
        """Return ``query()``, called on the node's loop once the local state satisfies ``consistency``.

        ``linearizable`` sees everything committed before this call, on any node. ``lease`` does the same using the
        leader's lease, if ``lease_reads`` is set. ``stale`` reads the local state, at most ``status.age_s`` old. The
        query must not block or modify the state. Its exceptions propagate to the caller.

        With a machine on disk, the call is ``query(view)``, and runs on another thread. It is interrupted if this
        call times out or is cancelled.

        Raises :class:`NoLeader` if no quorum confirms the read within ``timeout_s`` (default 30).
        """
        if (owner := self._owner_loop) is not None and owner.is_elsewhere():
            work = Node.read(self, query, consistency=consistency, timeout_s=timeout_s)
            return await owner.run(work)
        return (await self._running.reads.ask(query, consistency, optional_seconds(timeout_s)))[0]

    @on_owner_loop
    async def read_with_index[T](
        self,
        query: Callable[[], T] | Callable[[Any], T],
        *,
        consistency: str = "linearizable",
        timeout_s: Duration | None = None,
    ) -> tuple[T, int]:
        """As :meth:`read`, but also return the index of the last log entry that the state includes.

        ``entries(index + 1)`` continues exactly from there. ``query`` must return a copy, since the state moves on.
        """
        return await self._running.reads.ask(query, consistency, optional_seconds(timeout_s), with_index=True)

    @on_owner_loop
    async def snapshot(self) -> int:
        """Take a snapshot of what this node has applied, and compact its log. Returns the snapshot's index.

        A machine on disk is only synced. Raises :class:`SnapshotFailed` or :class:`StorageError`.
        """
        return await self._running.snapshot()

    def lead(
        self,
        scope: str,
        *,
        ttl_s: Duration = TTL_S,
        margin_s: Duration | None = None,
        holder: str = "",
        timeout_s: Duration | None = None,
    ) -> Campaign:
        """As :meth:`Client.lead`, on any node.

        ``holder`` defaults to the node id. Stopping the node loses the lease.
        """
        client, holder = self._running.submissions.client, holder or self._configuration.node.id
        return client.lead(
            scope,
            ttl_s=seconds(ttl_s),
            margin_s=optional_seconds(margin_s),
            holder=holder,
            timeout_s=optional_seconds(timeout_s),
        )

    @on_owner_loop
    async def backup(self, path: str | os.PathLike[str] | IO[bytes], *, overwrite: bool = False) -> Backup:
        """As :meth:`Client.backup`, from this node, which need not lead. Encoding the state has no time limit."""
        await self.read(no_query)  # The read waits until any election in progress has ended.
        return await save_from_node(self._running.connection.ask, path, overwrite)

    @on_owner_loop
    async def release_cluster(
        self, *, dry_run: bool = False, unchecked: Iterable[str] = (), timeout_s: Duration | None = None
    ) -> Released:
        """As :meth:`Client.release_cluster`, on any node. ``status.held`` says whether the cluster waits for it."""
        client = self._running.submissions.client
        return await client.release_cluster(dry_run=dry_run, unchecked=unchecked, timeout_s=timeout_s)

    # -- members ------------------------------------------------------------------------------------

    @on_owner_loop
    async def members(self, *, timeout_s: Duration | None = None) -> list[Member]:
        """As :meth:`Client.members`. This and the methods that change members work on any node."""
        return await self._running.submissions.client.members(timeout_s=timeout_s)

    @on_owner_loop
    async def add_member(
        self, node: str, address: str, *, learner: bool = False, timeout_s: Duration | None = None
    ) -> Membership:
        """As :meth:`Client.add_member`. Start the new node with ``join=True`` first."""
        return await self._running.submissions.client.add_member(node, address, learner=learner, timeout_s=timeout_s)

    @on_owner_loop
    async def promote_member(self, node: str, *, timeout_s: Duration | None = None) -> Membership:
        """As :meth:`Client.promote_member`."""
        return await self._running.submissions.client.promote_member(node, timeout_s=timeout_s)

    @on_owner_loop
    async def remove_member(self, node: str, *, timeout_s: Duration | None = None) -> Membership:
        """As :meth:`Client.remove_member`. A node may remove itself. On the removed node, :meth:`stopped` returns."""
        running = self._running
        try:
            return await running.submissions.client.remove_member(node, timeout_s=timeout_s)
        except OutcomeUnknown:
            # A program may close a removed node before the leader's reply arrives, so check locally whether the removal
            # was committed.
            committed = running.server.raft.committed_configuration()
            if node not in committed.retired:
                raise
            return Membership.of(committed)

    # -- observation --------------------------------------------------------------------------------

    @iterates_on_owner_loop
    async def entries(self, start: int = 1) -> AsyncGenerator[LogEntry[C]]:
        """Yield the proposals that the state machine applied, from log index ``start``, until the node closes.

        Repeated and refused proposals are left out. Raises :class:`NotFound` if the entries have been compacted;
        :meth:`read_with_index` then gives a state to continue from.
        """
        running = self._running
        server = running.server
        machine = server.staging.applier if server.staging else None
        applied = follow(server.loop, running.watch, running.connection, machine, server.staging, start)
        async with aclosing(applied):
            async for entry in applied:
                yield entry
        running.raise_if_failed()

    @iterates_on_owner_loop
    async def leadership(self) -> AsyncGenerator[Leadership]:
        """Yield the current leadership and each change, until the node stops.

        A slow consumer may miss a change, but can detect that by comparing terms.
        """
        running = self._running
        previous: Leadership | None = None
        while True:
            now = running.watch.leadership()
            if now != previous:
                previous = now
                yield now
            elif running.watch.ended:
                break
            else:
                await running.watch.leadership_changed()
        running.raise_if_failed()

    @on_owner_loop
    async def wait_for_leader(self) -> Leadership:
        """Wait until a leader is known and, if it is this node, has applied all committed entries."""
        running = self._running
        while not running.watch.ended:
            now = running.watch.leadership()
            if now.leads or now.leader not in ("", self._configuration.node.id):
                return now
            await running.watch.leadership_changed()
        raise running.failure or TransportError("the node was closed")

    @on_owner_loop
    async def transfer_leadership(self, target: str = "") -> str:
        """Transfer leadership to ``target``, by default the most up-to-date voter, and return the new leader's id.

        Raises :class:`NotLeader`, :class:`TransferRefused` or :class:`OutcomeUnknown`.
        """
        return (await self._running.connection.ask(TransferLeader(target))).leader

    def asgi(self, *, insecure: bool = False) -> Callable[[Any, Any, Any], Any]:
        """The HTTP API and status page as an ASGI application, to mount under any prefix (docs/http.md).

        It answers 503 while the node is not running. All callers but the node's own user need a token. With
        ``insecure``, all callers have every right, so your application must authenticate them.
        """
        return MountedApp(lambda: (self._running_node, self._owner_loop), trust_all=insecure)

    @property
    def status(self) -> NodeStatus:
        """This node's current view of itself and the cluster. Any thread may read it.

        Away from the node's event loop, it can be a tenth of a second old. If that loop is blocked, ``age_s`` goes on
        growing, and ``ready`` is false after a second.
        """
        return self._started.status.read()
