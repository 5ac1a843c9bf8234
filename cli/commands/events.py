"""``fencepost cluster events``: elections, activations and each node's recent events."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Mapping
from typing import Any

import click

from ...raft.core.errors import FencepostError
from ..app import Session, subcommand
from ..output import token_text
from .parameters import interval_option
from .status import STATUS_TIMEOUT_S, require_answer, stages_text

Row = dict[str, Any]
_COLUMNS = ("time=time_ns", "event", "node", "term", "index", "resource", "detail")


@subcommand(
    examples=("fencepost cluster events", "fencepost cluster events --last 20 -o json"),
    short_help="Show elections, activations and refusals.",
    help="Show events, oldest first. Elections (with the duration of each stage) and activations come from the log "
    "and use cluster time. Campaigns, transfers, membership changes and refused tokens are kept by each node "
    "until it restarts, and use its clock. With --follow, an election is shown again after its first effect.",
)
@click.option("-f", "--follow", is_flag=True, help="Keep printing new events.")
@click.option("--last", type=click.IntRange(0), default=100, show_default=True, help="How many events to show.")
@interval_option("500ms")
async def events(session: Session, follow: bool, last: int, interval: int) -> None:
    render = session.render
    async with session.client(timeout_s=STATUS_TIMEOUT_S) as client:
        answers = await client.call_all("events", {}, discover=True)
        found = merged(answers)
        require_answer(answers)
        rows = list(found.values())[-last:] if last else []
        if not follow:
            for endpoint, answer in answers.items():
                if isinstance(answer, FencepostError):
                    render.warning(f"{endpoint} does not answer; its events are missing")
            render.show("ClusterEventList", {"items": rows}, _COLUMNS, rows="items")
            return
        seen = set(found)
        render.follow("ClusterEvent", rows, _COLUMNS)
        while not render.closed:
            await asyncio.sleep(interval / 1e9)
            found = merged(await client.call_all("events", {}, discover=True))
            render.follow("ClusterEvent", [row for key, row in found.items() if key not in seen], _COLUMNS)
            seen |= set(found)


def merged(answers: Mapping[str, Any]) -> dict[tuple[Any, ...], Row]:
    """The events of all nodes in time order, keyed so that --follow can recognise new ones.

    Events from the log appear once. Of an election that was recorded again with more stages, the newest record wins.
    """
    bodies = [answer for answer in answers.values() if not isinstance(answer, FencepostError)]
    elections: dict[tuple[str, str], Mapping[str, Any]] = {}
    for election in _each(bodies, "elections"):
        token = (election["token"]["incarnation"], election["token"]["term"])
        if token not in elections or elections[token]["index"] < election["index"]:
            elections[token] = election
    rows: dict[tuple[Any, ...], Row] = {
        ("elected", *token, len(each["stages"])): _from_log("elected", stages_text(each), each, "node", "stages")
        for token, each in elections.items()
    }
    rows |= {("activated", each["index"]): _activated(each) for each in _each(bodies, "activations")}
    # Event numbers restart with the node, so the time is part of the key.
    rows |= {
        (each["node"], each["time_ns"], each["number"]): _local_event(dict(each)) for each in _each(bodies, "happened")
    }
    return dict(sorted(rows.items(), key=lambda item: (item[1]["time_ns"], item[1]["index"] or 0)))


def _each(bodies: Iterable[Mapping[str, Any]], name: str) -> Iterable[Mapping[str, Any]]:
    return (each for body in bodies for each in body.get(name) or ())


def _row(event: str, detail: str, **more: Any) -> Row:
    empty = {"time_ns": 0, "event": event, "node": None, "term": None, "index": None, "resource": None}
    return {**empty, "detail": detail, **more}


def _from_log(event: str, detail: str, record: Mapping[str, Any], *fields: str) -> Row:
    copied = {name: record[name] for name in ("time_ns", "index", *fields)}
    return _row(event, detail, term=int(record["token"]["term"]), **copied)


def _activated(activation: Mapping[str, Any]) -> Row:
    taken = [(activation["returned"], "taken over"), (activation["in_doubt"], "in doubt")]
    detail = [f"token {token_text(activation['token'])}", *(f"{count} {what}" for count, what in taken if count)]
    row = _from_log("activated", ", ".join(detail), activation, "resource", "returned", "in_doubt")
    return {**row, "node": activation["holder"].partition("/")[0]}


def _local_event(happened: Row) -> Row:
    """The row for a node's local event."""
    happened.pop("number")
    event = happened["event"]
    if event == "members":
        named = ((happened[name], name) for name in ("voters", "outgoing", "learners"))
        detail = "; ".join(f"{what} {' '.join(nodes)}" for nodes, what in named if nodes)
    elif event == "stale-refused":
        detail = (
            f"its token was refused {happened['times']} times" if happened["times"] > 1 else "its token was refused"
        )
    else:
        parts = (happened.get(name) for name in ("leader", "target", "reason"))
        detail = ": ".join(part for part in parts if part)
    return {**_row(event, detail), **happened}
