"""Combines the statuses of all nodes, to tell who leads, whether a majority agrees, and who is a member."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from msgspec import Struct

from ....api.findings import best_informed, of_one_history
from ....api.method import R
from ....api.status import Check, GetStatus, Status, resource_check
from ....base.errors import Busy, FencepostError, NoEndpoint, NoLeader, TlsFailed
from ....transport.client.api import Client
from ....transport.client.settings import ClientSettings

STATUS_TIMEOUT_S = 2.0
"""The time limit for asking all nodes for their status, so that a frozen node does not use up ``--timeout``."""

Answers = Mapping[str, Status | FencepostError]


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

    def readiness(self, answers: Answers) -> dict[str, Check]:
        """The readiness checks that the leader reports.

        The check named ``leader`` is replaced: it passes only if the nodes' statuses confirm this leader.
        """
        own = next((each for each in reached(answers) if each.node_id == self.node), None)
        checks = {} if own is None else own.readiness or _checks_of_old_node(own)
        return {**checks, "leader": Check(self.confirmed, str(self))}


def _checks_of_old_node(status: Status) -> dict[str, Check]:
    """Derive the readiness checks from the status, for a node older than 0.3.0, which does not send them."""
    return {
        f"resource.{name}": resource_check(
            each.activation, each.last_error, required=each.required, leads=not each.reloading
        )
        for name, each in status.resources.items()
    }


async def statuses(client: Client, timeout_s: float | None = None) -> Answers:
    """The status or error of each endpoint, by address, followed by the statuses of other members that answer."""
    return await client.ask_all(GetStatus(), timeout_s=timeout_s, discover=True)


def without_guesses(answers: Answers, settings: ClientSettings) -> Answers:
    """The default endpoints are only guesses. If every member has answered, leave out those that have not."""
    nodes = reached(answers)
    members = {member for each in nodes for member in members_in(each)}
    if "endpoints" in settings.sources or not members or not members <= {each.node_id for each in nodes}:
        return answers
    return {endpoint: each for endpoint, each in answers.items() if isinstance(each, Status) or _refusal(each)}


def reached(answers: Mapping[str, R | FencepostError]) -> list[R]:
    return [answer for answer in answers.values() if not isinstance(answer, FencepostError)]


def members_in(status: Status) -> list[str]:
    return list(dict.fromkeys([*status.voters, *status.outgoing, *status.learners]))


def part_of(status: Status, newest: Status) -> str:
    """The word to show instead of the Raft role for a non-voter, such as "learner". Empty for a voter."""
    if not members_in(status):
        return "waiting"
    if not members_in(newest) or status.role == "leader":
        return ""
    if status.node_id in newest.learners:
        return "learner"
    return "" if status.node_id in members_in(newest) else "no member"


def leader_of(answers: Answers) -> LeaderView | None:
    """The most recent leader that any node names, or None."""
    nodes = of_one_history(reached(answers))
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
    gone = not own and (superseded or isinstance(answers.get(address), FencepostError))
    return LeaderView(node, term, confirmed, len(agree & set(newest.voters)), len(newest.voters), address or None, gone)


def failure_text(endpoint: str, error: FencepostError) -> str:
    """The error's message without the endpoint's address."""
    message = error.message.removeprefix(f"{endpoint} ").removeprefix("could not be reached: ")
    return message.replace("no endpoint answered status", "no answer")


def _refusal(answer: object) -> FencepostError | None:
    """Return ``answer`` if it is an error from a running node: too many connections, or rejected credentials."""
    if isinstance(answer, Busy) or (isinstance(answer, FencepostError) and answer.exit_code == TlsFailed.exit_code):
        return answer
    return None


def require_answer(answers: Mapping[str, object]) -> None:
    """Raise if no node gave a proper answer.

    The error is a node's refusal if there is one, and otherwise NoEndpoint.
    """
    if not reached(answers):
        raise next(filter(None, map(_refusal, answers.values())), None) or NoEndpoint(
            "no node could be reached; nothing was sent",
            tried=_tried(answers),
            next_step="check --endpoints, and that the nodes run",
        )


def require_leader(answers: Answers) -> LeaderView:
    """Return the leader according to the answers. Raises NoEndpoint or NoLeader."""
    require_answer(answers)
    leader = leader_of(answers)
    if leader and (refusal := _refusal(answers.get(leader.address or ""))):
        raise refusal
    if leader is None or leader.gone:
        raise NoLeader(
            "no leader, and nothing can be committed until there is one",
            tried=_tried(answers),
            next_step=_way_to_a_leader(reached(answers)),
        )
    return leader


def _way_to_a_leader(nodes: Sequence[Status]) -> str:
    """The advice depends on what keeps each voter from voting. Starting an excluded node again does not help."""
    newest = best_informed(nodes)
    able = {each.node_id for each in nodes if not each.history.excluded}
    barred = {each.node_id for each in nodes} - able
    # During a change of members, both the old and the new voters need a majority.
    parts = [set(part) for part in (newest.voters, newest.outgoing) if part]
    if not parts:
        return "the nodes that answer are not members; start the voters, or name them with --endpoints"
    short = [part for part in parts if len(part & able) <= len(part) // 2]
    if not short:
        if any(able & each.history.conflicts.keys() for each in nodes if each.node_id in able):
            return "the voters that are up have different histories:  fencepost explain HISTORY_CONFLICT"
        return "a majority of the voters is up; if no election succeeds, check their disks and the network between them"
    voters = set().union(*short)
    excluded, down = ", ".join(sorted(voters & barred)), ", ".join(sorted(voters - able - barred))
    if not excluded:
        return f"a majority of the voters must be up; start those that are down: {down}"
    if all(len(part - barred) > len(part) // 2 for part in short):
        return f"excluded voters ({excluded}) do not count towards a majority; start those that are down: {down}"
    also = f", even with those that are down ({down})" if down else ""
    return (
        f"excluded voters ({excluded}) leave no majority{also}; restart them on the data directories that they had; "
        "if those are gone, stop all nodes, and run on each that has kept its data:  "
        "fencepost cluster recover --unsafe --data-dir DIR --dry-run"
    )


def _tried(answers: Mapping[str, object]) -> list[str]:
    tried = []
    for endpoint, answer in answers.items():
        if isinstance(answer, FencepostError):
            tried.append(f"{endpoint}  {failure_text(endpoint, answer)}")
        elif isinstance(answer, Status):
            leader = f", last leader {answer.leader}" if answer.leader else ""
            state = (
                "up, but excluded" if answer.history.excluded else f"up, {answer.role} in term {answer.term}{leader}"
            )
            tried.append(f"{endpoint}  {state}")
    return tried
