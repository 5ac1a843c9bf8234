"""Who leads according to the nodes' statuses, whether a majority agrees, and what to do if nobody leads."""

from msgspec import Struct

from ....api.findings import of_one_history
from ....api.status import Check
from ....base.errors import Busy, FencepostError, NoEndpoint, NoLeader, TlsFailed
from ....outbox.status import Finding
from ....transport.wire.founders import waits_for
from .cluster_view import ClusterView, NodeView


class Leaderless(NoLeader):
    """The nodes in ``view`` have no leader."""

    view: ClusterView


class LeaderView(Struct):
    """The leader according to the nodes' statuses.

    ``agree`` out of ``voters`` nodes report this leader. ``gone`` is true if the leader is unreachable or a higher term
    has begun.
    """

    node: str
    term: int
    confirmed: bool
    agree: int
    voters: int
    address: str | None
    gone: bool

    def __str__(self) -> str:
        return f"{self.node} in term {self.term}, {'confirmed' if self.confirmed else 'unconfirmed'}"

    def readiness(self, view: ClusterView) -> dict[str, Check]:
        """The readiness checks that the leader reports.

        The check named ``leader`` is replaced: it passes only if the nodes' statuses confirm this leader.
        """
        own = next((each for each in view.statuses if each.node_id == self.node), None)
        checks = {} if own is None else own.readiness
        return {
            **checks,
            "leader": Check(self.confirmed, "; ".join(filter(None, (str(self), self.out_of_reach(view))))),
        }

    def out_of_reach(self, view: ClusterView) -> str:
        """The message for a leader that another node hears from, but this client cannot reach. Otherwise empty."""
        row = view.of_member(self.node)
        if row is None or not row.heard_by:
            return ""
        remedy = "open that port to this machine, or run the command on the leader's"
        return f"this client cannot reach the leader {row.label}: {row.failure}; {remedy}"

    def evidence(self, view: ClusterView) -> str:
        """A sentence that says why the leader counts as confirmed, or why not."""
        named, has_majority = f"named by {self.agree} of {self.voters} voters", self.agree > self.voters // 2
        if self.confirmed and has_majority:
            return f"leader {self}; {named}"
        if self.confirmed:
            return f"leader {self} by its lease: a majority of the {self.voters} voters has just answered it"
        if any(each.term > self.term for each in of_one_history(view.statuses)):
            why = "but a later term has begun"
        elif all(each.node_id != self.node for each in view.statuses):
            why = "but it does not answer" if self.gone else "but this client cannot reach it"
        elif all((each.node_id, each.role) != (self.node, "leader") for each in view.statuses):
            why = "but it has stepped down"
        else:
            why = "but by no majority of the outgoing voters" if has_majority else "which is not a majority"
        return f"leader {self.node} in term {self.term}, UNCONFIRMED: {named}, {why}"


def leader_of(view: ClusterView) -> LeaderView | None:
    """The most recent leader that any node names, or None."""
    nodes = of_one_history(view.statuses)
    claims = [each for each in nodes if each.leader]
    if not claims:
        return None
    newest = max(claims, key=lambda each: (each.term, each.role == "leader"))
    term, node, address = newest.term, newest.leader, newest.leader_client_address
    agree = {each.node_id for each in nodes if (each.term, each.leader) == (term, node)}
    superseded = any(each.term > term for each in nodes)
    own = [each for each in nodes if (each.node_id, each.role, each.term) == (node, "leader", term)]
    # The leader is confirmed if a majority reports it as leader, or if it reports that it holds the leader's lease.
    named = all(len(agree & set(part)) > len(part) // 2 for part in (newest.voters, newest.outgoing) if part)
    confirmed = bool(own) and not superseded and (named or any(each.confirmed for each in own))
    row = view.of_member(node)
    is_down = row is not None and not row.is_up and row.address in view.answers
    gone = not own and (superseded or is_down)
    return LeaderView(node, term, confirmed, len(agree & set(newest.voters)), len(newest.voters), address or None, gone)


def _refusal(node: NodeView | None) -> FencepostError | None:
    """The error of an endpoint whose node runs: too many connections, or rejected credentials."""
    error = node.answer if node and node.listed else None
    if isinstance(error, Busy) or (isinstance(error, FencepostError) and error.exit_code == TlsFailed.exit_code):
        return error
    return None


def require_answer(view: ClusterView) -> None:
    """Raise if no node gave a proper answer.

    The error is a node's refusal if there is one, and otherwise NoEndpoint.
    """
    if view.newest is None:
        raise next(filter(None, map(_refusal, view.nodes)), None) or NoEndpoint(
            "no node could be reached; nothing was sent",
            tried=_tried(view),
            next_step="check --endpoints, and that the nodes run",
        )._after({each.address: each.cause for each in view.nodes})


def require_leader(view: ClusterView) -> LeaderView:
    """Return the leader. Raises NoEndpoint or NoLeader."""
    require_answer(view)
    leader = leader_of(view)
    if leader and (refusal := _refusal(view.of_member(leader.node))):
        raise refusal
    if leader is None or leader.gone:
        error = Leaderless(
            "no leader, and nothing can be committed until there is one",
            tried=_tried(view),
            next_step=way_to_a_majority(view) or _way_to_an_election(view),
        )
        error.view = view
        raise error
    return leader


def absent_voters(view: ClusterView) -> list[str]:
    """The voters that do not run, or are frozen, among those that lack a majority or that a founding waits for."""
    up = {each.node for each in view.nodes if each.member and (each.is_up or _refusal(each))}
    return sorted(_awaited(view).union(*_without_majority(view)) - up - on_loopback(view).keys())


def _awaited(view: ClusterView) -> set[str]:
    """The voters that a new cluster's first election waits for. Empty if any node shows that the cluster is not new."""
    if any(each.term or each.last_index or each.history.excluded for each in view.statuses):
        return set()
    return {voter for each in view.statuses for voter in each.history.awaited}


def _way_to_a_founding(view: ClusterView, awaited: set[str]) -> str:
    absent = absent_voters(view)
    steps = [waits_for(absent or sorted(awaited))]
    if any(each.history.conflicts for each in view.statuses):
        steps.append("the voters refuse each other:  fencepost explain BOOTSTRAP_MISMATCH")
    elif way := _way_off_loopback(view):
        steps.append(way)
    elif absent:
        steps.append("if this cluster has run before, the nodes that answer lack their data, so mount their volumes")
        steps.append(f"start those that are down: {', '.join(absent)}")
    else:
        steps.append("all are up, so check [peers] and the network between them")
    return "; ".join(steps)


def on_loopback(view: ClusterView) -> dict[str, Finding]:
    """The nodes that are known to run, but to listen only on loopback."""
    return {each.name: each for each in view.findings() if (each.subject, each.cause) == ("node", "loopback")}


def _way_off_loopback(view: ClusterView) -> str:
    """The remedy for the nodes that listen only on loopback; empty if none is known.

    It also mentions the absent voters. Machines are usually set up alike, and a node on loopback looks as if it were
    down.
    """
    if not (found := on_loopback(view)):
        return ""
    way = "; ".join(f"{node} listens only on loopback: {each.remedy}" for node, each in found.items())
    if absent := absent_voters(view):
        way += f"; {', '.join(absent)} may run with the same fault, so run on each:  fencepost node check-config FILE"
    return way


def _excluded(view: ClusterView) -> set[str]:
    return {each.node_id for each in view.statuses if each.history.excluded}


def _without_majority(view: ClusterView) -> list[set[str]]:
    """During a change of members, both the old and the new voters need a majority."""
    able = {each.node for each in view.nodes if each.member and (each.is_up or _refusal(each))} - _excluded(view)
    parts = [set(part) for part in (view.newest.voters, view.newest.outgoing) if part] if view.newest else []
    return [part for part in parts if len(part & able) <= len(part) // 2]


def is_beyond_starting(view: ClusterView) -> bool:
    """Whether so many voters are excluded that the others are no majority."""
    return any(len(part - _excluded(view)) <= len(part) // 2 for part in _without_majority(view))


def hangs(node: NodeView | None) -> bool:
    """Whether a request got no reaction at all. A machine without the node's process would have refused it."""
    return node is not None and isinstance(node.cause, TimeoutError)


def way_to_a_majority(view: ClusterView) -> str:
    """Advice that fits what keeps each voter from voting. Empty if enough are up, or if no node has answered."""
    if awaited := _awaited(view):
        return _way_to_a_founding(view, awaited)
    if not (short := _without_majority(view)):
        return ""
    if way := _way_off_loopback(view):
        return way
    absent, excluded = absent_voters(view), ", ".join(sorted(set().union(*short) & _excluded(view)))
    if is_beyond_starting(view):
        also = f", even with those that are down ({', '.join(absent)})" if absent else ""
        return (
            f"excluded voters ({excluded}) leave no majority{also}; restart them on the data directories that they "
            "had; if those are gone, stop all nodes, and run on each that has kept its data:  "
            "fencepost cluster recover --unsafe --data-dir DIR --dry-run"
        )
    hanging = [node for node in absent if hangs(view.of_member(node))]
    steps = [f"a majority needs {len(short[0]) // 2 + 1} of the {len(short[0])} voters"]
    if excluded:
        steps.append(f"those that are excluded do not count: {excluded}")
    if hanging:
        steps.append(f"look for a frozen process, a stopped machine or a cut network at: {', '.join(hanging)}")
    if down := [node for node in absent if node not in hanging]:
        steps.append(f"start those that are down: {', '.join(down)}")
    return "; ".join(steps)


def _way_to_an_election(view: ClusterView) -> str:
    if not view.members:
        return (
            "the nodes that answer are not members; start the voters, or name them with --endpoints; if these were the "
            "voters, their data directories are empty: mount their volumes, or else restore a backup"
        )
    able = {each.node_id for each in view.statuses} - _excluded(view)
    if any(able & each.history.conflicts.keys() for each in view.statuses if each.node_id in able):
        return "the voters that are up have different histories:  fencepost explain HISTORY_CONFLICT"
    return (
        _way_off_loopback(view)
        or "a majority of the voters is up; if no election succeeds, check their disks and the network between them"
    )


def _tried(view: ClusterView) -> list[str]:
    tried = []
    for each in view.nodes:
        if (status := each.status) is None:
            state = each.failure
        elif status.history.excluded:
            state = "up, but excluded"
        else:
            state = f"up, {status.role} in term {status.term}"
            state += f", last leader {status.leader}" if status.leader else ""
        about = "; ".join(filter(None, (each.node if each.address else "", each.remark)))
        tried.append(f"{each.address or each.node}  {state}" + (f" ({about})" if about else ""))
    return tried
