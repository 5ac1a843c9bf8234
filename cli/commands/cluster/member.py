"""``fencepost member list|add|promote|remove``: cluster membership."""

import time
from collections.abc import Mapping, Sequence

import click
from msgspec import UNSET

from ....api.cluster import TransferLeader
from ....api.findings import stalls_in, stateless_in
from ....api.members import (
    AddMember,
    ListMembers,
    Member,
    MemberChange,
    MemberList,
    MemberRequest,
    Membership,
    PromoteMember,
    RemoveMember,
)
from ....api.method import Request, to_wire
from ....api.status import GetStatus, Status
from ....base.errors import ChangeRefused, FencepostError, NotCaughtUp, OutcomeUnknown
from ....base.settings import parse_address, parse_name
from ....base.values import suggested
from ....client.api import Client
from ....raft.reports import Consistency
from ....transport.address import is_wildcard
from ...app import Session, UsageProblem, confirm, current_session, dry_run_option, subcommand, yes_option
from ...output import Column, Columns, NotPromoted
from ..completers import learner_names, member_names
from ..health.cluster_view import members_in
from ..health.survey import GLANCE_S, STATUS_TIMEOUT_S, survey

CHANGE_TIMEOUT_S = 60.0
"""The default --timeout of a change, long enough for a new node to catch up."""
SILENT_S = 5.0
"""A member that has not answered the leader for more than this many seconds counts as down."""
SERIAL_TIMEOUT_S = 2.0
"""How long a node that is to be removed has to tell the serial number of its certificate."""

_CHANGE_COLUMNS = (
    "node",
    "part",
    Column("dry run", lambda row: row["dry_run"] or None),
    "index",
    "term",
    Column("voters", lambda row: " ".join(row["configuration"].voters)),
    Column("learners", lambda row: " ".join(row["configuration"].learners)),
    Column("joint", lambda row: row["configuration"].joint or None),
)


# -- list -------------------------------------------------------------------------------------------


@subcommand(
    "list",
    examples=("fencepost member list", "fencepost member list --stale -o json"),
    help="List the members and their progress, as the leader sees it. BEHIND is the lag in entries, and LAST HEARD "
    "the age of the member's last answer.",
)
@click.option(
    "--stale", is_flag=True, help="Accept the newest view that a node has, however old. Works without a leader."
)
def list_members(session: Session, stale: bool) -> None:
    body = _newest_list(session) if stale else session.run(members_of)[0]
    refused = [] if stale else refused_among(session, body.members)
    footer, in_table = [*_state_of(body), *map(refusal_text, refused)], session.render.format == "table"
    if stale:
        age = body.read.age_s if body.read else None
        footer.append("not confirmed; " + ("of unknown age" if age is None else f"at most {age:.1f} s old"))
    columns: Columns = [
        "node",
        "part",
        Column("leader", lambda row: row.leader or None),
        "address",
        "connected",
        "match=match_index",
        Column("behind", lambda row: "?" if in_table and not is_lag_known(row, refused) else row.behind),
        # Without a lag there is no contact to report: the member is the leader itself, or a follower answered.
        Column("last heard", lambda row: None if row.behind is None else last_heard(row)),
    ]
    document = {"items": body.members} | {key: value for key, value in to_wire(body).items() if key != "members"}
    session.render.show("MemberList", document, columns, rows="items", footer=footer)


def _newest_list(session: Session) -> MemberList:
    """The first node to answer could be a wiped or a removed one, with a membership that is long out of date."""
    view = session.run(lambda client: survey(client, session.settings, GLANCE_S, probing=True))
    address = next((at for at, each in view.answers.items() if each is view.newest), None)
    request = ListMembers(consistency=Consistency.STALE)
    return session.run(lambda client: client.ask(request, endpoint=address, leader=False))


async def members_of(client: Client) -> tuple[MemberList, Status]:
    """Ask the leader for the list of members, with a linearizable read, and for its status."""
    try:
        status = await client.ask(GetStatus())
        # A leader whose state machine is stalled or lags cannot serve a linearizable read. Accept a stale read then, as
        # long as the leader's lease confirms that it still leads.
        consistency = Consistency.STALE if status.confirmed and status.node_id in stalls_in(status) else None
        return await client.ask(ListMembers(consistency=consistency)), status
    except FencepostError as error:
        if not error.next_step or error.next_step == "fencepost status":
            error.next_step = "fencepost member list --stale  shows the view of any running node"
        raise


def last_heard(row: Member) -> str:
    """When the leader last heard from another member."""
    if row.last_contact_s is not None:
        return f"{row.last_contact_s:.1f} s ago"
    return "never" if row.silent_s is None or row.silent_s is UNSET else f"over {int(row.silent_s)} s ago"


def is_lag_known(row: Member, refused: Sequence[str]) -> bool:
    """A new leader assumes that a member has no entries until it answers, and that a wiped one has what it had."""
    return row.node not in refused and (row.behind is None or row.last_contact_s is not None or row.silent_s is None)


def refusal_text(node: str) -> str:
    return (
        f"the leader refuses {node}, whose data was wiped or has another history; a restart does not help:  "
        "fencepost explain HISTORY_CONFLICT"
    )


def stateless_lines(stateless: Mapping[str, str]) -> list[str]:
    return [f"{node} does not count, because it has no usable state: {reason}" for node, reason in stateless.items()]


def refused_members(session: Session) -> list[str]:
    """The members that seem to be down only because the leader refuses them."""
    status = _status_of_leader(session)
    return [node for node in members_in(status) if node in status.history.conflicts] if status else []


def _status_of_leader(session: Session) -> Status | None:
    try:
        return session.run(lambda client: client.ask(GetStatus(), timeout_s=STATUS_TIMEOUT_S))
    except FencepostError:  # The status only explains a result that the command already has.
        return None


def refused_among(session: Session, members: Sequence[Member]) -> list[str]:
    return [] if all(map(is_responsive, members)) else refused_members(session)


def _state_of(body: MemberList) -> list[str]:
    configuration = body.configuration
    # Only the leader reports the members' lag, so any lag in the answer shows that the leader sent it.
    from_leader = any(row.behind is not None for row in body.members)
    silent = [row.node for row in body.members if not is_responsive(row)]
    lines = [_tolerance_text(configuration, silent) if from_leader else _quorum_text(configuration)]
    if configuration.joint:
        lines.append(
            f"a change is in progress: from {' '.join(configuration.outgoing)} to {' '.join(configuration.voters)}"
        )
    elif not body.committed:
        lines.append(f"a change is in progress, at index {body.configuration_index}")
    if configuration.retired:
        lines.append(f"removed permanently: {' '.join(configuration.retired)}")
    return lines


def _quorum_text(configuration: Membership) -> str:
    voters, quorum = len(configuration.voters), configuration.quorum
    if voters == 1:
        return "1 voter: the cluster stops if it fails"
    return f"{voters} voters, a majority is {quorum}"


def _tolerance_text(configuration: Membership, silent: Sequence[str]) -> str:
    """How many more voters may fail. A joint configuration needs a majority of both sets."""
    sets = [voters for voters in (configuration.voters, configuration.outgoing) if voters]
    spare = min(len(set(voters) - set(silent)) - (len(voters) // 2 + 1) for voters in sets)
    gone = [node for node in silent if any(node in voters for voters in sets)]
    text = _quorum_text(configuration)
    if gone:
        text += f"; {', '.join(gone)} {'does' if len(gone) == 1 else 'do'} not answer"
    if spare < 0:
        return f"{text}: the majority is lost"
    return f"{text}: {spare or 'none'} may be lost" if len(configuration.voters) > 1 else text


# -- add and promote --------------------------------------------------------------------------------


@subcommand(
    examples=("fencepost member add n4 127.0.0.1:7004", "fencepost member add n5 127.0.0.1:7005 --learner"),
    help="Add a node as a learner, which receives the log but does not vote, and promote it once it has caught up. "
    "HOST:PORT is its peer address. `fencepost member config` writes its configuration file. A node that never "
    "starts stays a learner and does not affect the quorum. A node must run the same kind of state machine as the "
    "voters.",
)
@click.argument("node")
@click.argument("address", metavar="HOST:PORT")
@click.option("--learner", is_flag=True, help="Do not promote it.")
@dry_run_option
def add(session: Session, node: str, address: str, learner: bool, dry_run: bool) -> None:
    check_new_node(node, address)
    deadline = session.deadline(CHANGE_TIMEOUT_S)
    done = change(session, AddMember(node, address, learner or not dry_run, dry_run=dry_run), deadline)
    if not learner and not dry_run:
        session.render.notice(f"{node} is a learner, at index {done.index}; a voter once it has caught up")
        try:
            done = change(session, PromoteMember(node), deadline)
        except (NotCaughtUp, ChangeRefused) as error:
            is_late = isinstance(error, NotCaughtUp)
            raise NotPromoted(
                f"{node} is a learner and not yet a voter: {error.message}",
                tried=error.tried,
                next_step=f"is it started? Then:  fencepost member promote {node}" if is_late else error.next_step,
            ) from error
    show_change("add", node, "learner" if learner else "voter", done)


def check_new_node(node: str, address: str) -> None:
    """Check the id and address of a node that is to be added. Raises UsageProblem if either is invalid."""
    try:
        parse_name(node)
        parse_address(address)
    except ValueError as error:
        raise UsageProblem(f"{error}; nothing was sent") from error
    if is_wildcard(address):
        raise UsageProblem(
            f"{address}: the other nodes cannot dial that; nothing was sent",
            next_step=f"give the address at which they reach {node}",
        )


@subcommand(
    examples=("fencepost member promote n4", "fencepost member promote n4 --timeout 5m"),
    help="Make a learner a voter. Waits up to --timeout (default 60s) for it to catch up.",
)
@click.argument("node", shell_complete=learner_names)
@dry_run_option
def promote(session: Session, node: str, dry_run: bool) -> None:
    done = change(session, PromoteMember(node, dry_run=dry_run), session.deadline(CHANGE_TIMEOUT_S))
    show_change("promote", node, "voter", done)


# -- remove -----------------------------------------------------------------------------------------


@subcommand(
    examples=("fencepost member remove n2 --dry-run", "fencepost member remove n2 --yes"),
    help="Remove a node permanently: its id cannot be reused. Shows the consequences and asks first. A leader "
    "transfers leadership before it is removed. Afterwards, stop the node's process, and with TLS revoke its "
    "certificate.",
)
@click.argument("node", shell_complete=member_names)
@dry_run_option
@yes_option
def remove(session: Session, node: str, dry_run: bool, yes: bool) -> None:
    deadline = session.deadline(CHANGE_TIMEOUT_S)
    listed, leader = session.run(members_of, timeout_s=CHANGE_TIMEOUT_S)
    plan = change(session, RemoveMember(node, dry_run=True), deadline)
    warnings = consequences(listed.members, plan.configuration, node) + stateless_lines(stateless_in(leader))
    certificate = _certificate_warnings(session, node)
    if dry_run:
        show_change("remove", node, "none", plan, [*warnings, *certificate])
        return
    for warning in warnings:
        session.render.warning(warning)
    if not yes:
        confirm(f"Remove {node}")
        # Start the timeout now, so that time spent at the prompt is not counted.
        deadline = session.deadline(CHANGE_TIMEOUT_S)
    if any(row.leader and row.node == node for row in listed.members):
        moved = change(session, TransferLeader(), deadline)
        session.render.notice(f"{moved.leader} leads now, in term {moved.term}")
    done = change(session, RemoveMember(node), deadline)
    show_change("remove", node, "none", done, certificate)


def _certificate_warnings(session: Session, node: str) -> list[str]:
    """Warn that a removed node's certificate must be revoked. Its role ``peer`` keeps all rights until then."""
    leader = _status_of_leader(session)
    if not (leader.tls.mode in ("optional", "required") if leader else session.settings.ca):
        return []
    # Suggest revoking by serial number, which works on any machine. Revoking by name needs the certificate's file.
    view = session.run(lambda client: survey(client, session.settings, SERIAL_TIMEOUT_S))
    own = (each for each in view.statuses if (each.node_id, each.cluster_id) == (node, view.cluster_id))
    revoke = suggested("cert revoke", next((f"0x{each.tls.serial}" for each in own if each.tls.serial), node))
    return [f"the certificate of {node} keeps all its rights after the removal, until you run:  {revoke}"]


def consequences(members: Sequence[Member], after: Membership, node: str) -> list[str]:
    """Warnings about removing ``node``. ``after`` is the resulting configuration."""
    row = next(row for row in members if row.node == node)
    found = [f"{node} is removed permanently: its id cannot be reused"]
    if row.leader:
        found.append(f"{node} is the leader, and transfers leadership first")
    if row.part == "learner":
        return found
    silent = [each.node for each in members if each.node in after.voters and not is_responsive(each)]
    voters, quorum = len(after.voters), after.quorum
    if voters - len(silent) < quorum:
        found.append(
            f"NOTHING COULD BE COMMITTED: of the voters left, {', '.join(after.voters)}, a majority of {quorum} is "
            f"needed, and {', '.join(silent)} {'does' if len(silent) == 1 else 'do'} not answer"
        )
    elif voters - len(silent) == quorum:
        found.append(f"no further failure can be tolerated: {quorum} of {voters} voters are needed and no more are up")
    return found


def is_responsive(row: Member, within_s: float = SILENT_S) -> bool:
    """Whether a member is the leader, or has answered it recently."""
    heard = row.last_contact_s
    return row.leader or (bool(row.connected) and heard is not None and heard <= within_s)


# -- shared -----------------------------------------------------------------------------------------


def change[R](session: Session, request: Request[R], deadline: float) -> R:
    """Ask the leader for a membership change. Raises the leader's error, NoLeader, NoEndpoint or OutcomeUnknown."""
    left_s = max(deadline - time.monotonic(), 0.1)
    try:
        return session.run(lambda client: client.ask(request, timeout_s=left_s))
    except OutcomeUnknown as error:
        if isinstance(request, MemberRequest):
            error.next_step = "fencepost member list"
        raise
    except NotCaughtUp as error:
        if isinstance(request, PromoteMember):
            error.tried = (*error.tried, *_why_unreached(session, request.node))
        raise


def _why_unreached(session: Session, node: str) -> list[str]:
    """The leader's error from dialling ``node``. It tells a node that is not started from a wrong address."""
    status = _status_of_leader(session)
    link = status.peers.get(node) if status else None
    if link is None or link.connected or not link.last_error:
        return []
    return [f"{node}  the leader cannot connect: {link.last_error}"]


def show_change(action: str, node: str, part: str, done: MemberChange, warnings: Sequence[str] = ()) -> None:
    configuration = done.configuration
    body = {
        "action": action,
        "node": node,
        "part": part,
        "dry_run": done.dry_run,
        "index": done.index or None,
        "term": done.term or None,
        "configuration": configuration,
        "warnings": list(warnings),
    }
    footer = [_quorum_text(configuration), *warnings]
    if action == "remove" and not done.dry_run:
        footer.append(f"stop the process of {node}: it is no longer a member")
    current_session().render.show("MemberChange", body, _CHANGE_COLUMNS, footer=footer)
