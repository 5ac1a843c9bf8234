"""``fencepost wait``: polls until a condition holds."""

import asyncio
import time
from collections.abc import Awaitable, Callable
from functools import partial

import click

from ....api.commands import GetCommand
from ....api.findings import stalls_in, stateless_in
from ....api.status import GetStatus
from ....base.errors import CheckFailed, FencepostError, NotFound, TlsFailed
from ....base.settings import did_you_mean
from ....client.api import Client
from ....outbox.state.command_state import CommandState
from ....outbox.state.record import TERMINAL
from ...app import Session, UsageProblem, subcommand
from ..cluster.member import is_responsive, members_of, refusal_text, stateless_lines
from .leadership import leader_of, require_leader
from .survey import GLANCE_S, STATUS_TIMEOUT_S, Look, survey

POLL_S = 0.1
ROUND_S = 3.0
"""A node has caught up when it lags the leader by less than this many seconds."""
_NO_ANSWER = "no answer yet"

Probe = Callable[[Client, Look], Awaitable[tuple[bool, str]]]
"""Checks a condition once. Returns whether it holds, and a description of what was found."""


@subcommand(
    examples=("fencepost wait --for ready --timeout 30s", "fencepost wait --for command=order-1001:done"),
    help="""Wait until a condition holds.

\b
leader             a leader is confirmed
ready              and every required resource is active on it
node=ID:caught-up  that member is up and has the committed log
applied=N          every reachable member (or the only endpoint) has applied N
command=ID:done    the command has ended, with any outcome
command=ID:STATE   the command is in that state

In a rolling restart, wait for node=ID:caught-up before stopping the next node. A member whose application's machine
has no usable state has neither caught up nor applied N. Exit code 8 if the condition does not hold within --timeout
(default 30s); 3 or 4 if there was no node or no leader at that time.""",
)
@click.option("--for", "condition", required=True, metavar="WHAT", help="The condition.")
async def wait(session: Session, condition: str) -> None:
    probe = parse_condition(condition)
    found = _NO_ANSWER
    error: FencepostError | None = None
    limit_s = session.settings.timeout_s(30.0)
    try:
        async with asyncio.timeout(limit_s), session.client() as client, session.client() as asking:
            look = partial(survey, asking, session.settings, STATUS_TIMEOUT_S, probing=condition.startswith("applied"))
            while True:
                try:
                    holds, found = await probe(client, look)
                    error = None
                    if holds:
                        break
                except CheckFailed:  # The condition can no longer become true.
                    raise
                except NotFound as missing:
                    found, error = missing.message, None
                except FencepostError as failed:
                    # Give up at once on a TLS or credentials error, because waiting does not fix it.
                    if failed.exit_code == TlsFailed.exit_code:
                        raise
                    error = failed
                await asyncio.sleep(POLL_S)
    except TimeoutError:
        if error is not None:
            raise error from None
        if found == _NO_ANSWER:
            found = await _leader_out_of_reach(session) or found
        raise CheckFailed(f"{condition} did not hold in time; {found}", next_step="fencepost status") from None
    session.render.show("Wait", {"for": condition, "found": found}, ["for", "found"])


async def _leader_out_of_reach(session: Session) -> str:
    async with session.client() as client:
        view = await survey(client, session.settings, GLANCE_S)
    return leader.out_of_reach(view) if (leader := leader_of(view)) else ""


def parse_condition(text: str) -> Probe:
    """The probe for a value of ``--for``. Raises UsageProblem."""
    what, _, value = text.partition("=")
    if text in ("leader", "ready"):
        return lambda _, look: _leader(look, ready=text == "ready")
    if what == "applied" and value.isascii() and value.isdigit():
        return lambda _, look: _applied(look, int(value))
    identity, colon, state = value.rpartition(":")
    if what == "node" and identity and state == "caught-up":
        return CaughtUp(identity)
    if what == "command" and colon and identity and state:
        states = ("done", *(known.value for known in CommandState))
        if state not in states:
            raise UsageProblem(
                f"--for {text}: no state {state!r}{did_you_mean(state, states)}; nothing was sent",
                next_step=f"one of: {', '.join(states)}",
            )
        return lambda client, _: _command(client, identity, state)
    raise UsageProblem(
        f"--for {text}: write leader, ready, node=ID:caught-up, applied=N or command=ID:done; nothing was sent"
    )


async def _leader(look: Look, *, ready: bool) -> tuple[bool, str]:
    view = await look()
    leader = require_leader(view)
    if not ready or not leader.confirmed:
        return leader.confirmed, f"leader {leader.readiness(view)['leader'].detail}"
    checks = leader.readiness(view)
    failed = [name for name, check in checks.items() if not check.ok]
    shown = failed or [name for name in checks if name.startswith("resource.")]
    states = ", ".join(_check_text(name, checks[name].detail) for name in shown)
    return not failed, f"leader {leader.node} in term {leader.term}; {states or 'no resources'}"


def _check_text(name: str, detail: str) -> str:
    state, _, error = detail.partition(": ")
    return f"{name.removeprefix('resource.')}:{state}" + (f" ({error})" if error else "")


async def _applied(look: Look, index: int) -> tuple[bool, str]:
    view = await look()
    require_leader(view)
    answering = [(each, each.status) for each in view.nodes if each.status and each.member and each.part != "waiting"]
    if stateless := {each.node: status.stalled for each, status in answering if status.stalled}:
        return False, "; ".join(stateless_lines(stateless))
    applied = {each.node: status.applied_index for each, status in answering}
    excluded = "".join(f"; {each.node} is excluded" for each, _ in answering if each.part == "excluded")
    found = ", ".join(f"{node}:{at}" for node, at in applied.items()) or "on no member"
    return min(applied.values(), default=-1) >= index, f"applied {found}{excluded}"


class CaughtUp:
    """Whether a member is up and keeps pace with the leader.

    The commit index moves under load, so progress is judged in rounds (Raft thesis §4.2.1). Each round notes the
    current commit index, and the member must reach that index within :data:`ROUND_S`.
    """

    def __init__(self, node: str, now: Callable[[], float] = time.monotonic) -> None:
        self._node = node
        self._now = now
        self._target = 0
        self._began = float("-inf")

    async def __call__(self, client: Client, look: Look) -> tuple[bool, str]:
        node = self._node
        if self._now() - self._began > ROUND_S:
            # Make a linearizable read first, because until then a new leader's commit index may be outdated.
            await members_of(client)
            leader = await client.ask(GetStatus())
            has_read = leader.node_id not in stalls_in(leader)
            self._target = leader.commit_index if has_read else leader.last_index
            self._began = self._now()
        elapsed_s = self._now() - self._began
        listed, leader = await members_of(client)
        members = {row.node: row for row in listed.members}
        if node not in members:
            return False, f"{node} is not a member{did_you_mean(node, members)}"
        # The leader keeps the match index of a stopped node, so the node must also have answered during this round.
        has_answered = is_responsive(members[node], within_s=elapsed_s)
        if not has_answered and not is_responsive(members[node]):  # At the start of a round, nobody has answered yet.
            is_refused = node in leader.history.conflicts
            return False, refusal_text(node) if is_refused else f"{node} does not answer the leader"
        own = [each for each in (await look()).statuses if each.node_id == node]
        # The node knows of its stall before the leader does. Use the leader's view if the node cannot be reached.
        if reason := own[0].stalled if own else stateless_in(leader).get(node):
            return False, stateless_lines({node: reason})[0]
        index = min([members[node].match_index or 0, *(each.applied_index for each in own)])
        if index >= self._target and not has_answered:
            return False, f"{node} has not answered the leader in the last {elapsed_s:.1f} s"
        return index >= self._target, f"{node} is at index {index}; the commit index was {self._target}"


async def _command(client: Client, identity: str, state: str) -> tuple[bool, str]:
    now = (await client.ask(GetCommand(identity))).state
    found = f"command {identity} is {now}"
    if now in TERMINAL and state not in ("done", now):
        raise CheckFailed(f"command={identity}:{state} can no longer hold; {found}", next_step="fencepost status")
    return (now in TERMINAL if state == "done" else now == state), found
