"""``fencepost cluster events``: elections, activations and each node's recent events."""

import asyncio
from collections.abc import Mapping
from typing import Any

import click

from ....api.cluster import Activation, Election, Events, GetEvents, NodeEvent
from ....api.method import to_wire
from ....api.status import Status
from ....base.errors import FencepostError
from ....client.api import Client
from ...app import Session, subcommand
from ...output import token_text
from ..health.cluster_view import ClusterView, NodeView
from ..health.leadership import require_answer
from ..health.status_notes import stages_text
from ..health.survey import STATUS_TIMEOUT_S, survey
from ..parameters import interval_option

Row = dict[str, Any]
_COLUMNS = ("time=time_ns", "event", "node", "term", "index", "resource", "detail")


@subcommand(
    examples=("fencepost cluster events", "fencepost cluster events --last 20 -o json"),
    help="Show events, oldest first. Elections (with the duration of each stage) and activations come from the log "
    "and use cluster time. Campaigns, transfers, membership changes and refused tokens are kept by each node "
    "until it restarts, and use its clock. With --follow, an election is shown again after its first effect.",
)
@click.option("-f", "--follow", is_flag=True, help="Keep printing new events.")
@click.option("--last", type=click.IntRange(0), default=100, show_default=True, help="How many events to show.")
@interval_option("500ms")
async def events(session: Session, follow: bool, last: int, interval: int) -> None:
    render = session.render
    limit_s = session.settings.timeout_s(STATUS_TIMEOUT_S)
    async with session.client(timeout_s=STATUS_TIMEOUT_S) as client:
        require_answer(view := await survey(client, session.settings, limit_s))
        found = merged(answers := await _events_in(view, client))
        rows = list(found.values())[-last:] if last else []
        if not follow:
            for node, answer in answers.items():
                if isinstance(answer, FencepostError):
                    render.warning(f"{node} does not answer; its events are missing")
            render.show("ClusterEventList", {"items": rows}, _COLUMNS, rows="items")
            return
        seen = set(found)
        render.follow("ClusterEvent", rows, _COLUMNS)
        while not render.closed:
            await asyncio.sleep(interval / 1e9)
            found = merged(await _events_in(await survey(client, session.settings, limit_s), client))
            render.follow("ClusterEvent", [row for key, row in found.items() if key not in seen], _COLUMNS)
            seen |= set(found)


async def _events_in(view: ClusterView, client: Client) -> dict[str, Events | FencepostError]:
    """By node. A removed node that still runs has events of this cluster too."""

    async def ask(node: NodeView) -> Events | FencepostError:
        try:
            return (
                await client.ask(GetEvents(), endpoint=node.address) if isinstance(node.answer, Status) else node.answer
            )
        except FencepostError as error:
            return error

    nodes = [
        each for each in view.nodes if not each.left_over or (each.status and each.status.cluster_id == view.cluster_id)
    ]
    return dict(zip((each.label for each in nodes), await asyncio.gather(*map(ask, nodes)), strict=True))


def merged(answers: Mapping[str, Events | FencepostError]) -> dict[tuple[Any, ...], Row]:
    """The events of all nodes in time order, keyed so that --follow can recognise new ones.

    An event from the log appears once, although every node reports it. An election may be recorded again as it
    completes more stages, and then only the newest record is kept.
    """
    replies = [each for each in answers.values() if isinstance(each, Events)]
    recorded = sorted((each for reply in replies for each in reply.elections), key=lambda each: each.index)
    rows: dict[tuple[Any, ...], Row] = {}
    for token, election in {token_text(each.token): each for each in recorded}.items():
        row = _from_log("elected", stages_text(election), election, node=election.node, stages=election.stages)
        rows["elected", token, len(election.stages)] = row
    rows |= {("activated", each.index): _activated(each) for reply in replies for each in reply.activations}
    # Event numbers restart with the node, so the time is part of the key.
    rows |= {(each.node, each.time_ns, each.number): _local_event(each) for reply in replies for each in reply.happened}
    return dict(sorted(rows.items(), key=lambda item: (item[1]["time_ns"], item[1]["index"] or 0)))


def _row(event: str, detail: str, /, **more: Any) -> Row:
    empty = {"time_ns": 0, "event": event, "node": None, "term": None, "index": None, "resource": None}
    return {**empty, "detail": detail, **more}


def _from_log(event: str, detail: str, record: Election | Activation, **more: Any) -> Row:
    return _row(event, detail, time_ns=record.time_ns, term=int(record.token.term), index=record.index, **more)


def _activated(each: Activation) -> Row:
    taken = [(each.returned, "taken over"), (each.in_doubt, "in doubt")]
    detail = ", ".join([f"token {token_text(each.token)}", *(f"{count} {what}" for count, what in taken if count)])
    row = _from_log("activated", detail, each, node=each.holder.partition("/")[0], resource=each.resource)
    return row | {"returned": each.returned, "in_doubt": each.in_doubt}


def _local_event(event: NodeEvent) -> Row:
    if event.event == "members":
        named = {"voters": event.voters, "outgoing": event.outgoing, "learners": event.learners}
        detail = "; ".join(f"{what} {' '.join(nodes)}" for what, nodes in named.items() if nodes)
    elif event.event == "stale-refused":
        detail = "its token was refused" + ("" if event.times == 1 else f" {event.times} times")
    else:
        detail = ": ".join(filter(None, (event.leader, event.target, event.reason)))
    return _row(event.event, detail, **{key: value for key, value in to_wire(event).items() if key != "number"})
