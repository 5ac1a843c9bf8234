"""Tracks the data directory and process of each peer, to detect replaced disks and copied directories.

A node id is bound to the instance (data directory) that the log records for it. Until there is such a record, as in
the first election or below feature level 5, it is bound to the first instance seen with it.

A directory's boot number increases each time it is opened. A second process with the same number therefore runs on a
copy, and a process with a lower number runs on a stale copy. Both are refused.

A higher number means either a restart or a copy of a running node's directory. The new process must wait while a
connection to the earlier process is open, so this node never accepts votes or acknowledgements from two processes under
one id. If the earlier process still answers a ping, the new one is a copy. The copy lacks the original's later votes
and entries, so it is told to exit, and stays refused even after the original has stopped. Only the process with the
higher number is ever told to exit, so peers that disagree cannot stop both processes.
"""

from collections.abc import Callable, Collection, Iterator, Mapping
from contextlib import contextmanager, suppress

from msgspec import structs

from ...base.errors import DirectoryCopied, FencepostError, HandshakeRefused, StorageError, TransportError
from ...base.logs import get_logger
from ...raft.core.configuration import Configuration
from ...raft.core.level import LevelUnsupported, check_supported
from ...raft.core.peer_machines import PeerMachine, PeerMachines
from ..connection import FramedConnection
from ..wire.codec import Hello, Welcome
from ..wire.handshake import AlreadyRunning, LocalNode, check_peer_hello, check_welcome, hello_to_peer
from ..wire.history import History, check_imported

_log = get_logger("fencepost.transport")


class PeerIdentities:
    """Checks the identity of each peer in a handshake, and detects copied or replaced data directories.

    ``remember_instance(node_id, instance_id)`` stores a peer's new instance id before the peer is admitted. If a disk
    error prevents that, ``on_failure`` is called.
    """

    def __init__(
        self,
        node: LocalNode,
        known_instances: Mapping[str, str],
        remember_instance: Callable[[str, str], None] | None,
        on_failure: Callable[[BaseException], None] | None,
    ) -> None:
        self._node = node
        self.history = node.history or History(node.node_id, configuration=lambda: Configuration((node.node_id,)))
        own = PeerMachine(node.has_machine, node.machine_kind, node.machine_version)
        self.machines = PeerMachines(node.node_id, own, self.history.configuration)
        self._known_instances = dict(known_instances)
        self._remember_instance = remember_instance
        self._on_failure = on_failure
        self._processes: dict[tuple[str, str], tuple[int, str]] = {}
        """For each node id and instance id: the highest boot number seen, and the id of the process that sent it."""
        self._reported: set[tuple[str, str]] = set()
        self._connections: dict[str, list[FramedConnection]] = {}
        """For each node id: the connections on which that node's current process was admitted."""
        self._copies: dict[str, set[str]] = {}
        """For each node id: the processes known to be copies, since they connected while the original still ran."""
        self.peers: Collection[str] = ()
        """The ids in this node's list of peers."""
        self.retired: frozenset[str] = frozenset()
        """The ids of former members."""
        self.has_machine: dict[str, bool] = {}
        """For each peer: whether it ran with an application's state machine at its latest handshake."""
        self.machine_versions: dict[str, int] = {}
        """For each peer: ``machine_version`` of its latest handshake."""
        self.programs: dict[str, bytes] = {}
        """For each peer: ``program`` of its latest handshake."""
        self.forwarding_ports: dict[str, int] = {}
        """For each peer: ``forwarding_port`` of its latest handshake."""
        self.handshakes = 0
        """How many handshakes have been accepted, so that what follows from them can be kept until the next."""

    def has_met(self, peer: str) -> bool:
        """Whether the peer is known to have run, to this process, an earlier one or the log."""
        return peer in self._known_instances

    def boot_of(self, peer: str) -> int:
        """The boot number of the peer's latest process; 0 if none has connected."""
        return self._processes.get((peer, self._known_instances.get(peer, "")), (0, ""))[0]

    def follow_record(self, instances: Mapping[str, str]) -> list[str]:
        """Adopt the instances that the log records. Returns the peers that were known under another."""
        corrected = []
        for node, instance_id in instances.items():
            if node == self._node.node_id:
                self.history.recorded(as_own=instance_id == self._node.instance_id)
                continue
            if self._known_instances.get(node, instance_id) != instance_id:
                corrected.append(node)
            # A failed disk has stopped the node. On a full one, the next start reads the record from the log again.
            with suppress(StorageError):
                self._remember(node, instance_id)
            self._known_instances[node] = instance_id
        return corrected

    def hello_to(self, peer: str, address: str = "", *, unexpected: bool = False) -> Hello:
        known = self._known_instances.get(peer, "") if self.history.answers_for(peer) else ""
        hello = hello_to_peer(self._node, peer, address, unexpected=unexpected)
        return structs.replace(hello, to_instance_id=known, is_new=self.history.is_new)

    def check_welcome(self, peer: str, welcome: Welcome) -> None:
        """Check a peer that this node dialled. Raises :class:`HandshakeRefused` or a storage error."""
        with self._checking(peer):
            known = {} if self.history.is_founding() else self._known_instances
            check_welcome(self._node, peer, welcome, known_instances=known)
            self._admit(welcome, dialled=True)
        self.history.accepted_by(peer)

    def check_hello(self, hello: Hello) -> None:
        """Check a peer that dialled this node. Raises the same errors as ``check_welcome``."""
        # A node that waits to join is dialled only by the cluster that has added it. If an earlier contact with a wrong
        # directory made it refuse that cluster's leader, it could never read the record.
        known = {} if self.history.waits_to_join or self.history.is_founding() else self._known_instances
        try:
            with self._checking(hello.node_id):
                check_peer_hello(self._node, hello, peers=self.peers, known_instances=known, retired=self.retired)
                self._admit(hello, dialled=False)
        except FencepostError as error:
            self.history.note_hello(hello, error)
            raise
        self.history.note_hello(hello, None)

    @contextmanager
    def _checking(self, peer: str) -> Iterator[None]:
        self.history.check_included()
        try:
            yield
        except FencepostError as error:
            # While the member itself is connected, the refused process only uses its id, as a restored copy does.
            if not self._open_connections(peer):
                self.history.note_refusal(peer, error)
            raise

    def _admit(self, peer: Hello | Welcome, *, dialled: bool) -> None:
        self.history.check_origin(peer.node_id, peer.origin)
        own = self.history.origin
        check_imported(peer.node_id, peer.origin, own, is_founder=bool(peer.bootstrap_digest))
        check_imported(self._node.node_id, own, peer.origin, is_founder=bool(self._node.bootstrap_voters))
        self._check_process(peer.node_id, peer.instance_id, peer.boot, peer.process, dialled=dialled)
        self._check_level(peer)
        self._check_machine(peer)
        self.history.adopt_origin(peer.node_id, peer.origin, dialled=dialled)
        self._remember(peer.node_id, peer.instance_id)
        self.has_machine[peer.node_id] = not peer.no_machine
        self.machine_versions[peer.node_id] = peer.machine_version
        self.programs[peer.node_id] = peer.program
        self.forwarding_ports[peer.node_id] = peer.forwarding_port
        self.handshakes += 1

    def _check_level(self, peer: Hello | Welcome) -> None:
        try:
            check_supported(peer.level, peer.level_needs, f"the cluster of node {peer.node_id}")
        except LevelUnsupported as error:
            if self._on_failure is not None:
                self._on_failure(error)
            # Sending the LevelUnsupported error itself would stop the peer too.
            raise HandshakeRefused(f"node {self._node.node_id} is stopping: {error.message}") from error
        if self._node.levels is not None:
            self._node.levels.admit(peer.node_id, peer.supported_level)

    def _check_machine(self, peer: Hello | Welcome) -> None:
        """Keep out a new node with another kind of machine, so that it gets no entries and holds no release back."""
        self.machines.note(peer.node_id, PeerMachine(not peer.no_machine, peer.machine_kind, peer.machine_version))
        if not self.has_met(peer.node_id) and (misfit := self.machines.misfit(peer.node_id)):
            raise HandshakeRefused(misfit.why, next_step=misfit.remedy)

    def admitted(self, peer: str, connection: FramedConnection) -> None:
        self._connections[peer] = [*self._open_connections(peer), connection]

    def is_connected(self, peer: str) -> bool:
        return bool(self._open_connections(peer))

    def _open_connections(self, peer: str) -> list[FramedConnection]:
        return [connection for connection in self._connections.get(peer, ()) if not connection.closed]

    def _check_restart(self, peer: str, process: str, *, dialled: bool) -> None:
        earlier = self._open_connections(peer)
        for connection in earlier:
            connection.probe(lambda: self._copies.setdefault(peer, set()).add(process))
        if earlier:
            raise TransportError(f"an earlier process of node {peer} is still connected")
        if peer in self._copies and peer in self.peers and not dialled:
            # Refuse incoming connections from this node id: a supervisor may restart the copy while the original is
            # down.
            raise TransportError(f"node {peer} has been copied; only the process at its configured address is admitted")

    def _report_copy(self, peer: str, process: str, error: DirectoryCopied) -> DirectoryCopied:
        if (peer, process) not in self._reported:
            self._reported.add((peer, process))
            _log.error("directory_copied", peer=peer, reason=error.message, next_step=error.next_step)
        return error

    def _check_process(self, peer: str, instance_id: str, boot: int, process: str, *, dialled: bool) -> None:
        if process in self._copies.get(peer, ()):
            running = AlreadyRunning(
                f"node {peer} is already running; process {process} was started on a copy of its data directory",
                next_step="delete the copy; to move a node, stop it before copying its directory",
            )
            raise self._report_copy(peer, process, running)
        known = self._processes.get((peer, instance_id))
        if known is None or boot > known[0]:
            self._check_restart(peer, process, dialled=dialled)
            self._processes[(peer, instance_id)] = (boot, process)
        elif (boot, process) != known:
            what = (
                "two processes run on copies of one data directory"
                if boot == known[0]
                else "it runs on an older copy of its data directory, unless this handshake was delayed"
            )
            error = DirectoryCopied(
                f"node {peer} connected with boot {boot} of instance {instance_id} (process {process}), but boot "
                f"{known[0]} of it (process {known[1]}) was seen before: {what}",
                next_step=f"stop every process of {peer}, and keep the directory that was written to last; "
                "fencepost explain DIRECTORY_COPIED",
            )
            raise self._report_copy(peer, process, error)

    def _remember(self, peer: str, instance_id: str) -> None:
        if self._known_instances.get(peer) == instance_id:
            return
        if self._remember_instance is not None:
            try:
                self._remember_instance(peer, instance_id)
            except StorageError as error:
                if type(error) is StorageError and self._on_failure is not None:
                    # A failed write or fsync is fatal: a retry could succeed without the data being durable. A full
                    # disk is not fatal.
                    self._on_failure(error)
                raise
            except OSError as error:
                raise HandshakeRefused(f"the instance of {peer} could not be recorded: {error}") from error
        self._known_instances[peer] = instance_id
