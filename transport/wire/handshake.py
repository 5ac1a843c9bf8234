"""Handshake checks, without I/O. They run before any Raft message can change a term or a log.

The dialling end sends ``Hello``, the other replies ``Welcome`` or ``Refuse``, and each checks the other. This rejects
nodes of another cluster, replaced disks and duplicate node ids.

Nodes bootstrapped with different voters also reject each other: their majorities need not overlap, so they could elect
two leaders. Only the initial list counts, and a node that joined has none. :mod:`.history` has the other checks that
keep two histories apart.

An unknown node of the same cluster is admitted, because a joining or lagging node learns the membership from the log.
Removed nodes are refused, and so are the founders of a second cluster (:mod:`.founders`).
"""

from __future__ import annotations

import hashlib
from collections.abc import Collection, Mapping
from typing import TYPE_CHECKING, NamedTuple

from msgspec import structs

from ...base.errors import (
    BootstrapMismatch,
    ClusterMismatch,
    DirectoryCopied,
    HandshakeRefused,
    IncarnationMismatch,
    InstanceChanged,
    NotAMember,
)
from ...raft.core.level import FIRST_VERSIONS, SUPPORTED_LEVEL, KnownLevels, check_release
from ..address import dialable
from .codec import Hello, Welcome

if TYPE_CHECKING:
    from .history import History  # Clients load this module, and must start without the logging library.

PEER_VERSION = 3
"""Version 2 added snapshots, leadership transfer, follower reads and replies on incoming connections. Version 3 added
the duration of a vote to responses. Older peers cannot decode these and are refused.
"""
CLIENT_VERSION = 1
"""Independent of the peer version, so that peer protocol changes do not break clients."""
NODE_ID_BYTES_MAX = 255
"""The longest node id in UTF-8 bytes. The limit comes from the format in which the log stores a vote."""

PEER = "peer"
CLIENT = "client"


class AlreadyRunning(DirectoryCopied):
    """This process runs on a copy of the data directory of a node that is still running, and must exit."""

    code = "ALREADY_RUNNING"
    exit_code = 2


class LocalNode(NamedTuple):
    """A node's identity in handshakes."""

    cluster_id: str
    incarnation: int
    node_id: str
    instance_id: str
    """A random id created with the data directory."""
    client_address: str
    """``host:port`` where clients reach this node; given to clients of other nodes as a hint."""
    bootstrap_voters: tuple[str, ...] = ()
    """The initial voters; empty for a node that joined."""
    boot: int = 0
    """How many times the node's data directory has been opened."""
    process: str = ""
    """A random id for this process. If two processes have the same ``instance_id`` and ``boot``, one runs on a copy."""
    levels: KnownLevels | None = None
    peer_address: str = ""
    """``host:port`` where peers reach this node; empty if it only knows a wildcard."""
    explicit: bool = False
    """Whether ``peer_address`` differs from the address that the node listens on."""
    history: History | None = None
    has_machine: bool = True
    """Whether the node runs with an application's state machine."""
    machine_version: int = 0
    machine_kind: str = ""
    program: bytes = b""
    forwarding_port: int = 0
    """For the fields from ``machine_version`` to here, see :class:`~.codec.Hello`."""

    @property
    def bootstrap_digest(self) -> str:
        """An order-independent hash of the initial voters; empty if there are none."""
        if not self.bootstrap_voters:
            return ""
        # Unambiguous, because node ids contain no spaces.
        text = " ".join(sorted(self.bootstrap_voters))
        return hashlib.blake2b(text.encode(), digest_size=16).hexdigest()


def hello_to_peer(local: LocalNode, to_node_id: str, to_address: str = "", *, unexpected: bool = False) -> Hello:
    own = structs.asdict(welcome_to_peer(local))
    return Hello(
        role=PEER, to_node_id=to_node_id, explicit=local.explicit, to_address=to_address, unexpected=unexpected, **own
    )


def hello_of_client(cluster_id: str = "") -> Hello:
    return Hello(version=CLIENT_VERSION, role=CLIENT, cluster_id=cluster_id)


def welcome_to_peer(local: LocalNode) -> Welcome:
    level = 1 if local.levels is None else local.levels.level
    return structs.replace(
        welcome_to_client(local),
        version=PEER_VERSION,
        bootstrap_digest=local.bootstrap_digest,
        boot=local.boot,
        process=local.process,
        peer_address=local.peer_address,
        level=level,
        level_needs=FIRST_VERSIONS[level],
        origin="" if local.history is None else local.history.origin,
        no_machine=not local.has_machine,
        machine_version=local.machine_version,
        machine_kind=local.machine_kind,
        program=local.program,
        forwarding_port=local.forwarding_port,
    )


def welcome_to_client(local: LocalNode) -> Welcome:
    return Welcome(
        CLIENT_VERSION,
        local.cluster_id,
        local.incarnation,
        local.node_id,
        local.instance_id,
        local.client_address,
        supported_level=SUPPORTED_LEVEL,
    )


def check_is_peer(local: LocalNode, hello: Hello, *, names_host: bool = True) -> None:
    """Send a client on to the client port. The port is in the message too, because a list of nodes shows only that."""
    if hello.role != PEER:
        port = local.client_address.rpartition(":")[2]
        address = dialable(local.client_address) if names_host else ""
        raise HandshakeRefused(
            f"this is the peer port of node {local.node_id}, but a {hello.role} connected"
            + (f"; its client port is {port}" if port else ""),
            next_step=f"clients connect to {address or 'its client port'}",
        )


def check_peer_hello(
    local: LocalNode,
    hello: Hello,
    *,
    peers: Collection[str],
    known_instances: Mapping[str, str],
    retired: Collection[str] = (),
) -> None:
    """Check a ``Hello`` on the peer port. Raises :class:`HandshakeRefused`."""
    check_is_peer(local, hello)
    _check_version(hello.version, PEER_VERSION)
    _check_cluster(local, hello.cluster_id, hello.incarnation, hello.node_id)
    if hello.to_node_id != local.node_id:
        raise HandshakeRefused(
            f"node {hello.node_id} wants to reach {hello.to_node_id or 'nobody'}, but this is {local.node_id}",
            next_step=f"correct the address of {hello.to_node_id} in the configuration of {hello.node_id}",
        )
    _check_node_id(local, hello.node_id)
    check_release(hello.node_id, hello.supported_level)
    if hello.node_id in retired and hello.node_id not in peers:
        raise NotAMember(
            f"node {hello.node_id} is not a member of cluster {local.cluster_id!r}: it was removed",
            next_step=f"stop {hello.node_id}; to come back it needs a node id that was never used, and an empty "
            "data directory",
        )
    _check_instance(local, hello, known_instances, is_peer=hello.node_id in peers)
    if local.history is not None and hello.to_instance_id not in ("", local.instance_id):
        # Only here is the sender known to be neither removed nor wiped itself.
        local.history.disowned_by(hello.node_id, hello.origin)
        local.history.check_included()
    if local.history is not None:
        local.history.check_founder(hello, local.bootstrap_digest)
    _check_bootstrap(local, hello.node_id, hello.bootstrap_digest)


def check_welcome(local: LocalNode, to_node_id: str, welcome: Welcome, *, known_instances: Mapping[str, str]) -> None:
    """Check the ``Welcome`` of the peer that was dialled. Raises as :func:`check_peer_hello` does."""
    _check_version(welcome.version, PEER_VERSION)
    _check_cluster(local, welcome.cluster_id, welcome.incarnation, welcome.node_id)
    if welcome.node_id != to_node_id:
        raise HandshakeRefused(
            f"expected {to_node_id}, but {welcome.node_id} answers at that address",
            next_step=f"correct the address of {to_node_id} in the configuration of {local.node_id}",
        )
    _check_node_id(local, welcome.node_id)
    check_release(welcome.node_id, welcome.supported_level)
    _check_instance(local, welcome, known_instances, is_peer=True)
    _check_bootstrap(local, welcome.node_id, welcome.bootstrap_digest)


def check_client_hello(local: LocalNode, hello: Hello) -> None:
    """Check a ``Hello`` on the client port. Raises :class:`HandshakeRefused`."""
    if hello.role != CLIENT:
        raise HandshakeRefused(
            f"this is the client port of node {local.node_id}, but a {hello.role} connected"
            + (f" ({hello.node_id})" if hello.node_id else ""),
            next_step="give the peer address of the node, not its client address",
        )
    _check_version(hello.version, CLIENT_VERSION)
    if hello.cluster_id and hello.cluster_id != local.cluster_id:
        raise ClusterMismatch(
            f"the client asks for cluster {hello.cluster_id!r}, but node {local.node_id} "
            f"belongs to cluster {local.cluster_id!r}",
            next_step="check the endpoints, or the cluster id the client was given",
        )
    if hello.to_node_id and hello.to_node_id != local.node_id:
        raise HandshakeRefused(f"the client asks for node {hello.to_node_id}, but this is {local.node_id}")


def is_forwarding(hello: Hello) -> bool:
    """Whether the sender says that it is a node which forwards requests."""
    return hello.role == CLIENT and bool(hello.node_id)


def is_for_another(hello: Hello) -> bool:
    """Whether a forwarding node acts for a caller of its HTTP port, and not for itself."""
    return bool(hello.token) or hello.on_behalf_of is not None


def check_forwarding_hello(local: LocalNode, hello: Hello) -> None:
    """Check a forwarding node's ``Hello``, beyond :func:`check_client_hello`. Raises :class:`HandshakeRefused`.

    A restored cluster or a drill may have taken over the address, and must not get the writes of the original.
    """
    _check_cluster(local, hello.cluster_id, hello.incarnation, hello.node_id)


def check_welcome_to_client(cluster_id: str, welcome: Welcome, *, incarnation: int = 0) -> None:
    """Check the ``Welcome`` that a client received. Raises :class:`HandshakeRefused`.

    An empty ``cluster_id`` accepts any cluster. ``incarnation`` is the highest that has shown a leader. A node of an
    older incarnation is refused: it may still act as leader, but what it commits is lost.
    """
    _check_version(welcome.version, CLIENT_VERSION)
    if cluster_id and welcome.cluster_id != cluster_id:
        raise ClusterMismatch(
            f"node {welcome.node_id} belongs to cluster {welcome.cluster_id!r}, not to {cluster_id!r}",
            next_step="check the endpoints",
        )
    check_release(welcome.node_id, welcome.supported_level)
    if welcome.incarnation < incarnation:
        raise IncarnationMismatch(
            f"node {welcome.node_id} has incarnation {welcome.incarnation} of cluster {welcome.cluster_id!r}, "
            f"but this client has seen a leader of incarnation {incarnation}",
            next_step="fencepost explain INCARNATION_MISMATCH",
        )


def _check_version(version: int, spoken: int) -> None:
    if version > spoken:
        raise HandshakeRefused(
            f"the other end speaks protocol version {version}, this one only up to {spoken}",
            next_step="upgrade this end",
        )
    if version < spoken:
        raise HandshakeRefused(
            f"the other end speaks protocol version {version}, this one needs {spoken}",
            next_step="upgrade the other end",
        )


def _check_cluster(local: LocalNode, cluster_id: str, incarnation: int, node_id: str) -> None:
    if cluster_id != local.cluster_id:
        raise ClusterMismatch(
            f"node {node_id} belongs to cluster {cluster_id!r}, but node {local.node_id} to {local.cluster_id!r}",
            next_step="check the peer addresses: one of them was given to another cluster",
        )
    if incarnation != local.incarnation:
        raise IncarnationMismatch(
            f"node {node_id} has incarnation {incarnation} of the cluster, but node {local.node_id} "
            f"has {local.incarnation}: only one of them went through a restore, a forced recovery or an import",
            next_step="fencepost explain INCARNATION_MISMATCH",
        )


def _check_node_id(local: LocalNode, node_id: str) -> None:
    if node_id == local.node_id:
        raise HandshakeRefused(
            f"the remote node also has the id {node_id}: a duplicate id, or a node that dials itself",
            next_step="check node.id and the peer addresses",
        )
    # The id may be stored in a vote or a configuration, where spaces are separators.
    if not node_id or len(node_id.encode()) > NODE_ID_BYTES_MAX or " " in node_id or not node_id.isprintable():
        raise HandshakeRefused(
            f"the remote node sent {node_id[:NODE_ID_BYTES_MAX]!r}, which is not a node id",
            next_step="check node.id of the other end",
        )


def _check_instance(
    local: LocalNode, peer: Hello | Welcome, known_instances: Mapping[str, str], *, is_peer: bool
) -> None:
    node_id, instance_id = peer.node_id, peer.instance_id
    if not instance_id:
        raise HandshakeRefused(f"node {node_id} sent no instance id")
    known = known_instances.get(node_id)
    if known is not None and known != instance_id:
        if local.history is not None and (reason := local.history.other_origin(node_id, peer.origin)):
            # Either directory may be the one that was wiped, so the message blames neither.
            raise InstanceChanged(reason, next_step="fencepost explain HISTORY_CONFLICT")
        next_step = f"put back the data directory that {node_id} had; fencepost explain INSTANCE_CHANGED"
        if not is_peer:
            next_step = f"{next_step}; if it was never a member: join under a node id that was never used"
        raise InstanceChanged(
            f"node {node_id} connected with instance {instance_id} of its data directory, but {local.node_id} knows it "
            f"as {known}: its disk was wiped or replaced, and what it had acknowledged may be lost",
            next_step=next_step,
        )


def _check_bootstrap(local: LocalNode, node_id: str, digest: str) -> None:
    """Check that both nodes have the same initial voters. Nodes that joined later are exempt."""
    own = local.bootstrap_digest
    if own and digest and own != digest:
        raise BootstrapMismatch(
            f"node {local.node_id} was first started with the voters {', '.join(sorted(local.bootstrap_voters))}, "
            f"and node {node_id} with others: two clusters under the id {local.cluster_id!r}",
            next_step="compare [peers] in the files that both were first started with; "
            "fencepost explain BOOTSTRAP_MISMATCH",
        )
