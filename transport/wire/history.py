"""Keeps a cluster to one history, without I/O.

Raft assumes that two logs with the same index and term hold the same entry. Nodes that were founded, restored or
recovered separately use the same indexes and terms for other entries, so they must never exchange a message.

**Origin.** Each data directory records the founding, import, backup or forced recovery that its log comes from. Nodes
of different origins refuse each other. A node without an origin, because it is new or comes from an older version,
takes that of the first member that it meets.

**Exclusion.** Refusing a wiped node is not enough, because a majority of wiped nodes would elect each other. So a node
that a member knows under another instance excludes itself: it never votes, leads or connects again. This is stored in
its data directory, and thus holds after that member has stopped. An empty directory under the id of a removed node is
excluded in the same way, and so is a new founder that meets an older cluster (:mod:`.founders`).

A node believes only a peer that it would admit itself. Otherwise a wiped or removed node, whose memory of its peers may
be wrong, could exclude a healthy majority. Nor does it believe a peer of a later founding, or one that contradicts
the log of their common origin.
"""

from collections.abc import Callable, Collection

from ...base.errors import (
    BootstrapMismatch,
    ClusterExists,
    FencepostError,
    HistoryConflict,
    IncarnationMismatch,
    InstanceChanged,
    NotAMember,
)
from ...base.logs import get_logger
from ...base.units import SECOND
from ...raft.core.configuration import Configuration
from . import founders
from .codec import Hello
from .founders import founded_on

_log = get_logger("fencepost.transport")

_CONFLICTS = (BootstrapMismatch, HistoryConflict, IncarnationMismatch, InstanceChanged)
_OTHER_CLUSTER = (BootstrapMismatch, HistoryConflict)
_NEXT_STEP = "fencepost explain HISTORY_CONFLICT"
_IMPORT = "import of the database "
RIVAL_SILENCE_NS = 30 * SECOND
"""A node of a second cluster dials about once a second. After this much silence, it counts as stopped."""


def import_origin(sha256: str) -> str:
    """Name an import by its file, so that nodes that were given different files refuse each other."""
    return f"{_IMPORT}{sha256[:32]}"


def is_imported(origin: str) -> bool:
    return origin.startswith(_IMPORT)


def check_imported(node_id: str, origin: str, other_origin: str, *, is_founder: bool) -> None:
    """An empty founder must not meet an imported one. With other empty ones, it could begin a second history."""
    if is_founder and not origin and is_imported(other_origin):
        raise HistoryConflict(
            f"node {node_id} was founded empty, but its cluster comes from the {other_origin}", next_step=_NEXT_STEP
        )


class History:
    """One node's origin, whether it is excluded, and the peers whose history differs.

    ``met`` are the peers that the data directory knows. ``first_founder`` says that it was made to found the first
    incarnation. ``configuration`` returns the current membership, and ``has_log`` whether the node has any entry or
    snapshot. ``changed(disconnect)`` must store ``origin`` and ``excluded`` durably and, with ``disconnect``, close all
    connections to peers.
    """

    def __init__(
        self,
        node_id: str,
        *,
        origin: str = "",
        excluded: str = "",
        met: Collection[str] = (),
        first_founder: bool = False,
        configuration: Callable[[], Configuration] = lambda: Configuration(()),
        has_log: Callable[[], bool] = lambda: True,
        is_founding: Callable[[], bool] = lambda: False,
        now_ns: Callable[[], int] = lambda: 0,
        changed: Callable[[bool], None] = lambda disconnect: None,
    ) -> None:
        self._node_id = node_id
        self.origin = origin
        self.excluded = excluded
        """Why this node is excluded; empty if it is not."""
        self._recorded = False
        """Whether the log names this data directory as the node's own."""
        self._admitted_origins = {origin} - {""}
        self._accepted_by = set(met)
        self._first_founder = first_founder
        self.configuration = configuration
        self._has_log = has_log
        self.is_founding = is_founding
        """Whether this node waits for a first election. It then binds no peer to a data directory, because a founder
        that is excluded would keep that election from ever taking place.
        """
        self._now_ns = now_ns
        self._changed = changed
        self._conflicts: dict[str, str] = {}
        self._rivals: dict[str, tuple[str, int]] = {}
        """For each node of a second cluster: the reason, and when that node last dialled this one."""

    def conflicts(self) -> dict[str, str]:
        """The members whose history differs from this node's, and the rivals, each with the reason."""
        members = self.configuration().members
        return self.rivals() | {peer: self._conflicts[peer] for peer in members if peer in self._conflicts}

    def rivals(self) -> dict[str, str]:
        """The nodes that are no members, but run a second cluster of this id, and have this node as a peer."""
        since_ns = self._now_ns() - RIVAL_SILENCE_NS
        return {peer: reason for peer, (reason, heard_ns) in self._rivals.items() if heard_ns > since_ns}

    @property
    def is_new(self) -> bool:
        """Whether this node, if it is a founder, gives up when it meets an older cluster."""
        return not self._has_log()

    def check_founder(self, hello: Hello, own_digest: str) -> None:
        """Raise :class:`ClusterExists` if a new founder of another cluster dials, and this node's cluster is older."""
        configuration = self.configuration()
        if not (hello.bootstrap_digest and hello.is_new and self._node_id in configuration.members):
            return
        if own_digest:
            is_foreign = hello.bootstrap_digest != own_digest
        else:  # A node that joined does not know the first voters, but each of them is a member or was removed.
            is_foreign = hello.node_id not in (*configuration.members, *configuration.retired)
        if is_foreign and founders.is_older(self.origin, has_log=self._has_log(), than=hello.origin):
            raise founders.refusal(self._node_id, configuration.members, hello.node_id)

    @property
    def waits_to_join(self) -> bool:
        return not self.configuration().members

    def answers_for(self, peer: str) -> bool:
        """Whether this node may tell a peer that it is excluded. Both must be members."""
        members = self.configuration().members
        return peer in members and self._node_id in members and not self.is_founding()

    def check_included(self) -> None:
        """Raise :class:`HistoryConflict` if this node is excluded."""
        if self.excluded:
            raise HistoryConflict(f"node {self._node_id} is excluded: {self.excluded}", next_step=_NEXT_STEP)

    def other_origin(self, peer: str, origin: str) -> str:
        """A sentence that names both origins if the peer has another; otherwise empty."""
        if origin and self.origin and origin != self.origin:
            return f"node {peer} comes from the {origin}, but node {self._node_id} from the {self.origin}"
        return ""

    def check_origin(self, peer: str, origin: str) -> None:
        """Raise :class:`HistoryConflict` if the peer has another origin."""
        if reason := self.other_origin(peer, origin):
            raise HistoryConflict(reason, next_step=_NEXT_STEP)

    def adopt_origin(self, peer: str, origin: str, *, dialled: bool) -> None:
        """Take the origin of an admitted peer if this node has none, and the peer is a member.

        A node that waits to join knows no members, and the peers in its file may be of any history. It takes the origin
        of the cluster that has added it, which is the one that dials it.
        """
        if origin and not self.origin:
            self._admitted_origins.add(origin)
            members = self.configuration().members
            if peer in members or not (members or dialled):
                self.take_origin(origin)

    def take_origin(self, origin: str) -> None:
        """Set the origin, also in place of one that was taken from a peer, and drop the peers that have another."""
        if origin != self.origin:
            self.origin = origin
            self._changed(bool(self._admitted_origins - {origin}))

    def accepted_by(self, peer: str) -> None:
        """Both ends have passed each other's checks."""
        self._accepted_by.add(peer)
        self._conflicts.pop(peer, None)

    def note_hello(self, hello: Hello, refusal: FencepostError | None) -> None:
        """Note whether a node that has dialled this one is a rival. Without an origin, it has no cluster yet."""
        peer = hello.node_id
        if refusal is None:
            self._rivals.pop(peer, None)
        elif hello.origin and isinstance(refusal, _OTHER_CLUSTER) and not self.excluded:
            members = self.configuration().members
            if self._node_id not in members or peer in members:
                return
            reason = f"{peer} runs a second cluster of this id, which comes from the {hello.origin}"
            rivals = self.rivals()
            if peer not in rivals:
                _log.error("history_conflict", peer=peer, reason=reason, code=refusal.code, next_step=_NEXT_STEP)
            self._rivals = {each: self._rivals[each] for each in rivals} | {peer: (reason, self._now_ns())}

    def note_refusal(self, peer: str, error: FencepostError) -> None:
        """Note that either end refused a handshake."""
        if not isinstance(error, _CONFLICTS) or self.excluded or peer not in self.configuration().members:
            return
        if peer not in self._conflicts:
            _log.error("history_conflict", peer=peer, reason=error.message, code=error.code, next_step=_NEXT_STEP)
        self._conflicts[peer] = error.message

    def refused_by(self, peer: str, error: FencepostError) -> None:
        """Handle the refusal of a peer that this node dialled.

        A refusal does not name the peer's instance. If the peer has accepted this node before, it is the peer that has
        changed, and it is not believed.
        """
        if peer not in self._accepted_by and self.configuration().is_voter(peer):
            if isinstance(error, InstanceChanged):
                self.disowned_by(peer)
            elif isinstance(error, ClusterExists):
                self._exclude(error.message)
            elif isinstance(error, NotAMember):
                self._exclude(f"{peer} says that it was removed from the cluster")
            elif isinstance(error, IncarnationMismatch) and self._first_founder:
                # The files of a restored cluster still say how to found its first incarnation.
                self._exclude(f"{peer} belongs to a later incarnation, which a restore or forced recovery has begun")
        self.note_refusal(peer, error)

    def disowned_by(self, peer: str, origin: str = "") -> None:
        """A member knows this node under another instance. ``origin`` is the member's, if it has named one."""
        if self.origin and founded_on(origin) > founded_on(self.origin):
            return  # The peer met the empty directory with which the cluster was founded again.
        if self._recorded and origin and origin == self.origin:
            return  # The peer still goes by its first contact, and will read the record when it catches up.
        self._exclude(f"{peer} knows it with another data directory, so its disk was wiped or replaced")

    def recorded(self, *, as_own: bool) -> None:
        """The log names a data directory for this node, which is this one or another."""
        self._recorded = as_own
        if not as_own:
            self._exclude("the log records another data directory for it, so its disk was wiped or replaced")

    def _exclude(self, reason: str) -> None:
        if not self.excluded:
            self.excluded = reason
            self._conflicts.clear()
            self._changed(True)
            self.log_exclusion()

    def log_exclusion(self) -> None:
        if self.excluded:
            _log.error("node_excluded", reason=self.excluded, code=HistoryConflict.code, next_step=_NEXT_STEP)
