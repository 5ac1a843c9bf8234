"""The cluster as its membership defines it: each member with its answer, and the endpoints that are left over.

Endpoints are only a way in. They go out of date when a member is replaced, and may be tunnels or load balancers. So
every command that lists nodes, and all advice, starts from a :class:`ClusterView`. :mod:`.survey` gathers its answers.
"""

from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass

from msgspec import UNSET

from ....api.findings import findings_of_all, of_one_history
from ....api.status import Status
from ....base.errors import FencepostError, NoEndpoint
from ....outbox.status import Finding

Answer = Status | FencepostError


@dataclass(frozen=True)
class NodeView:
    """A member, an endpoint, or both. ``node`` and ``address`` are empty if they are unknown."""

    node: str
    address: str
    answer: Answer
    listed: bool
    """Whether the address is one of the endpoints."""
    member: bool = False
    part: str = ""
    """The word to show instead of the Raft role, such as "learner". Empty for a voter that takes part."""
    left_over: bool = False
    """Whether the endpoint is known to belong to no member."""
    heard_by: str = ""
    """A node that is in contact with this member, although this client cannot reach it."""
    remark: str = ""

    @property
    def status(self) -> Status | None:
        return self.answer if isinstance(self.answer, Status) else None

    @property
    def is_up(self) -> bool:
        return bool(self.status or self.heard_by)

    @property
    def failure(self) -> str:
        """Why there is no status, without the address. Empty if there is one."""
        if isinstance(self.answer, Status):
            return ""
        message = self.answer.message.removeprefix(f"{self.address} ").removeprefix("could not be reached: ")
        return message.replace("no endpoint answered status", "no answer")

    @property
    def cause(self) -> BaseException | None:
        """The system's error that has kept this client from the node."""
        return next(iter(self.answer._failures.values()), None) if isinstance(self.answer, NoEndpoint) else None

    @property
    def label(self) -> str:
        return f"{self.node} ({self.address})" if self.node and self.address else self.node or self.address


class ClusterView:
    """``answers`` are by address. ``endpoints`` are those that the user gave, by default all.

    ``usual`` has the client address that ``cluster init`` would have given each member. It serves only to recognise the
    endpoint of a member whose address no node knows. With ``guessed``, the endpoints are the default ones, and those
    that are silent and left over are not shown.
    """

    def __init__(
        self,
        answers: Mapping[str, Answer],
        endpoints: Collection[str] | None = None,
        *,
        usual: Mapping[str, str] | None = None,
        guessed: bool = False,
    ) -> None:
        self._listed = {at: answers[at] for at in (answers if endpoints is None else endpoints) if at in answers}
        # What is printed must not depend on which node has answered first.
        self.answers = {at: answers[at] for at in (*self._listed, *sorted(answers))}
        found = [each for each in self.answers.values() if isinstance(each, Status)]
        clusters = [each.cluster_id for each in self._listed.values() if isinstance(each, Status)]
        self.cluster_id = max(clusters, key=clusters.count, default="")
        """The cluster to which most endpoints lead. A tie goes to the first."""
        ours = [each for each in found if each.cluster_id == self.cluster_id]
        self.newest = _newest(ours)
        """The status with the newest membership. None if no node has answered."""
        self.members = members_in(self.newest) if self.newest else []
        self.statuses = [each for each in ours if each is self.newest or not self._was_removed(each)]
        """The statuses that say something about the cluster: not those of removed nodes, or of another cluster."""
        self._answering = {each.node_id for each in self.statuses}
        self._addresses = _client_addresses([self.newest, *ours] if self.newest else [], self.members)
        # The user reaches some member at another address than the members know, as through a tunnel.
        self._has_aliases = any(
            isinstance(each, Status) and _plain(self._addresses.get(each.node_id, at)) != _plain(at)
            for at, each in self._listed.items()
        )
        self._owners = {_plain(at): node for node, at in {**(usual or {}), **self._addresses}.items()}
        self.nodes = [
            each for each in self._nodes() if not (guessed and each.left_over and isinstance(each.answer, NoEndpoint))
        ]
        """The endpoints in their order, followed by the other members."""

    def unasked(self) -> list[str]:
        """The addresses of the members that have not answered, and have not been asked there."""
        return [at for node, at in self._addresses.items() if node not in self._answering and at not in self.answers]

    def of_member(self, node: str) -> NodeView | None:
        """If several endpoints lead to the member, one that answers."""
        own = [each for each in self.nodes if each.member and each.node == node]
        return max(own, key=lambda each: each.is_up, default=None)

    def findings(self) -> list[Finding]:
        if not self.statuses:
            return []
        shown = [each.status for each in self.nodes if each.status]
        mixed = [each for each in findings_of_all(shown) if each.cause == "cluster"]
        return [*mixed, *findings_of_all(self.statuses)]

    def _was_removed(self, status: Status) -> bool:
        """A node of another history is no member either, but it may be the one that has the data."""
        newest = self.newest
        # A leader that removes itself goes on leading until that has committed.
        if newest is None or (status is newest and status.role == "leader"):
            return False
        if not members_in(status) or status.node_id in self.members:
            return False
        if status.node_id in newest.history.conflicts:  # Separate imports of one file have the same origin.
            return False
        origins = {status.history.origin, newest.history.origin} - {""}
        return status.incarnation == newest.incarnation and len(origins) <= 1

    def _nodes(self) -> Iterator[NodeView]:
        failed = [at for at, each in self._listed.items() if isinstance(each, FencepostError)]
        owners = {at: self._owners.get(_plain(at), "") for at in failed}
        # A silent endpoint could be that of any member which has not been found, unless its address is known to differ.
        lost = [node for node in self.members if node not in self._answering and node not in owners.values()]
        possible = [node for node in lost if self._has_aliases or node not in self._addresses]
        shown = set()
        for at, answer in self._listed.items():
            if isinstance(answer, Status):
                each = self._answered(at, answer, listed=True)
            elif owners[at] in self.members:
                each = NodeView(owners[at], at, answer, True, member=True)
            elif possible or not self.members:
                each = NodeView("", at, answer, True, remark=f"it may be {' or '.join(possible)}" if possible else "")
            else:
                each = NodeView("", at, answer, True, left_over=True, remark="left over: no member has this address")
            if each.member and (each.status or each.node not in self._answering):
                shown.add(each.node)
            yield each
        yield from (self._unlisted(node) for node in sorted({*self.members} - shown))

    def _answered(self, address: str, status: Status, *, listed: bool) -> NodeView:
        assert self.newest is not None
        node, part, remark, left_over = status.node_id, "no member", "", False
        member = status.cluster_id == self.cluster_id and node in self.members
        if status.cluster_id != self.cluster_id:
            left_over, remark = True, f"left over: it belongs to the cluster {status.cluster_id}"
        elif self._was_removed(status):
            left_over, remark = True, "left over: it is no longer a member, so stop its process"
        elif status.history.excluded:
            part = "excluded"
        elif not members_in(status):
            part = "waiting"
        elif member or status.role == "leader":
            part = "learner" if node in self.newest.learners else ""
        return NodeView(node, address, status, listed, member, part, left_over, remark=remark)

    def _unlisted(self, node: str) -> NodeView:
        for at, answer in self.answers.items():
            if isinstance(answer, Status) and (answer.cluster_id, answer.node_id) == (self.cluster_id, node):
                return self._answered(at, answer, listed=False)
        address = self._addresses.get(node, "")
        error = self.answers.get(address) or NoEndpoint("not asked" if address else "no node knows its client address")
        if isinstance(error, Status):
            error = NoEndpoint(f"{error.node_id} of the cluster {error.cluster_id} answers at its address")
        witness = self._witness(node)
        remark = f"{witness} has just heard from it" if witness else ""
        return NodeView(node, address, error, False, member=True, heard_by=witness, remark=remark)

    def _witness(self, node: str) -> str:
        """The connection to a frozen node stays open for a while. So a leader's word counts, which expects answers."""
        assert self.newest is not None
        for each in [self.newest] if self.newest.role == "leader" else of_one_history(self.statuses):
            if (peer := each.peers.get(node)) and peer.connected:
                age_s = peer.last_contact_s
                if age_s is UNSET or (age_s is not None and age_s * 1e9 < each.timing.election_timeout_ns):
                    return each.node_id
        return ""


def members_in(status: Status) -> list[str]:
    return list(dict.fromkeys([*status.voters, *status.outgoing, *status.learners]))


def _newest(nodes: Sequence[Status]) -> Status | None:
    """A leader has the newest membership. Without one, a high term says nothing about a node's log."""
    nodes = [each for each in of_one_history(nodes) if members_in(each)] or nodes
    term = max((each.term for each in nodes), default=0)
    return max(
        nodes,
        key=lambda each: (each.role == "leader" and each.term == term, each.commit_index, each.last_index),
        default=None,
    )


def _client_addresses(nodes: Sequence[Status], members: Sequence[str]) -> dict[str, str]:
    """The first node that knows a member's address decides."""
    known: dict[str, str] = {}
    for each in nodes:
        named = [(node, peer.client_address) for node, peer in each.peers.items()]
        for node, address in (*named, (each.leader, each.leader_client_address)):
            if address and node in members:
                known.setdefault(node, address)
    return known


def _plain(address: str) -> str:
    host, _, port = address.lower().rpartition(":")
    return f"{'127.0.0.1' if host == 'localhost' else host}:{port}"
