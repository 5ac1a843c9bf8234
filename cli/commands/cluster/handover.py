"""``fencepost cluster transfer-leader|step-down``: planned changes of leader."""

import time

import click

from ....api.cluster import Leader, StepDown, TransferLeader
from ....api.status import GetStatus
from ...app import Session, subcommand
from ...output import Column
from ..completers import voter_names
from .member import change

HANDOVER_TIMEOUT_S = 30.0

_COLUMNS = (
    "leader",
    "term",
    "before=previous_leader",
    "drained",
    Column("seconds", lambda row: f"{row['seconds']:.3f}"),
)


@subcommand(
    examples=("fencepost cluster transfer-leader", "fencepost cluster transfer-leader n2"),
    help="Transfer leadership to NODE, or else to the fit voter with the highest priority or the most up-to-date one. "
    "Running effects get up to 3 s to finish; then the target catches up and takes over. If it does not, the "
    "current leader continues. Priorities leave the new leader alone for five minutes.",
)
@click.argument("node", required=False, default="", shell_complete=voter_names)
def transfer_leader(session: Session, node: str) -> None:
    _hand_over(session, TransferLeader(node))


@subcommand(
    examples=("fencepost cluster step-down", "fencepost cluster step-down --timeout 10s -o json"),
    help="Make the leader step down without a successor. Running effects get up to 3 s to finish. A new leader is "
    "elected after an election timeout. Prefer `transfer-leader`.",
)
def step_down(session: Session) -> None:
    _hand_over(session, StepDown())


def _hand_over(session: Session, request: TransferLeader | StepDown) -> None:
    deadline = session.deadline(HANDOVER_TIMEOUT_S)
    before = session.ask(GetStatus(), timeout_s=HANDOVER_TIMEOUT_S)
    previous, started = before.node_id, time.monotonic()
    if isinstance(request, TransferLeader) and request.target == previous:
        done = Leader(previous, before.term)
    else:
        done = change(session, request, deadline)
    body = {
        "leader": done.leader,
        "term": done.term,
        "previous_leader": previous,
        "drained": done.drained,
        "seconds": time.monotonic() - started,
    }
    session.render.show("LeadershipChange", body, _COLUMNS)
    if done.drained is False:
        session.render.warning("effects were still running; the new leader reconciles them")
