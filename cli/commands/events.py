"""``fencepost cluster events``: elections, activations and each node's recent events."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Mapping, Sequence
from typing import Any

import click

from ...raft.core.errors import FencepostError
from ...resources.common.settings import DURATION
from ..app import FencepostCommand, Session, current_session, run_async
from ..output import Column, Renderer, token_text
from .parameters import SettingType
from .status import STATUS_TIMEOUT_S, require_answer

Row = dict[str, Any]


@click.command(
    cls=FencepostCommand,
    examples=("fencepost cluster events", "fencepost cluster events --last 20 -o json"),
    short_help="Show elections, activations and refusals.",
    help="Show events, oldest first. Elections (with the duration of each stage) and activations come from the log "
    "and use cluster time. Campaigns, transfers, membership changes and refused tokens are kept by each node "
    "until it restarts, and use its clock. With --follow, an election is shown again after its first effect.",
)
@click.option("-f", "--follow", is_flag=True, help="Keep printing new events.")
@click.option("--last", type=click.IntRange(0), default=100, show_default=True, help="How many events to show.")
@click.option(
    "--interval",
    type=SettingType(DURATION),
    default="500ms",
    show_default=True,
    metavar="DURATION",
    help="The polling interval of --follow.",
)
def events(follow: bool, last: int, interval: int) -> None:
    run_async(lambda: _events(current_session(), follow, last, interval / 1e9))


async def _events(session: Session, follow: bool, last: int, interval_s: float) -> None:
    render = session.render
    columns = _columns(render)
    async with session.client(timeout_s=STATUS_TIMEOUT_S) as client:
        answers = await client.call_all("events", {}, discover=True)
        found = merged(answers)
        require_answer(answers)
        rows = list(found.values())[-last:] if last else []
        if not follow:
            for endpoint, answer in answers.items():
                if isinstance(answer, FencepostError):
                    render.warning(f"{endpoint} does not answer; what happened there is missing")
            render.show("ClusterEventList", {"items": rows}, columns, rows="items")
            return
        seen = set(found)
        _show_rows(render, columns, rows, first=True)
        while not render.closed:
            await asyncio.sleep(interval_s)
            found = merged(await client.call_all("events", {}, discover=True))
            _show_rows(render, columns, [row for key, row in found.items() if key not in seen], first=False)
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
        ("elected", *token, len(election["stages"])): _elected(election) for token, election in elections.items()
    }
    rows |= {("activated", each["index"]): _activated(each) for each in _each(bodies, "activations")}
    # Event numbers restart with the node, so the time is part of the key.
    rows |= {
        (each["node"], each["time_ns"], each["number"]): _local_event(dict(each)) for each in _each(bodies, "happened")
    }
    return dict(sorted(rows.items(), key=lambda item: (item[1]["time_ns"], item[1]["index"] or 0)))


def _each(bodies: Iterable[Mapping[str, Any]], name: str) -> Iterable[Mapping[str, Any]]:
    return (each for body in bodies for each in body.get(name) or ())


def _row(event: str, said: str, **more: Any) -> Row:
    empty = {"time_ns": 0, "event": event, "node": None, "term": None, "index": None, "resource": None}
    return {**empty, "detail": said, **more}


def _elected(election: Mapping[str, Any]) -> Row:
    stages = ", ".join(f"{stage['stage']} {stage['seconds']:.3f} s" for stage in election["stages"])
    return _row(
        "elected",
        stages,
        time_ns=election["time_ns"],
        node=election["node"],
        term=int(election["token"]["term"]),
        index=election["index"],
        stages=election["stages"],
    )


def _activated(activation: Mapping[str, Any]) -> Row:
    taken = [(activation["returned"], "taken over"), (activation["in_doubt"], "in doubt")]
    said = [f"token {token_text(activation['token'])}", *(f"{count} {what}" for count, what in taken if count)]
    return _row(
        "activated",
        ", ".join(said),
        time_ns=activation["time_ns"],
        node=activation["holder"].partition("/")[0],
        term=int(activation["token"]["term"]),
        index=activation["index"],
        resource=activation["resource"],
        returned=activation["returned"],
        in_doubt=activation["in_doubt"],
    )


def _local_event(happened: Row) -> Row:
    """The row for a node's local event."""
    happened.pop("number")
    event = happened["event"]
    if event == "members":
        named = ((happened[name], name) for name in ("voters", "outgoing", "learners"))
        said = "; ".join(f"{what} {' '.join(nodes)}" for nodes, what in named if nodes)
    elif event == "stale-refused":
        said = f"its token was refused {happened['times']} times" if happened["times"] > 1 else "its token was refused"
    else:
        parts = (happened.get(name) for name in ("leader", "target", "reason"))
        said = ": ".join(part for part in parts if part)
    return {**_row(event, said), **happened}


def _columns(render: Renderer) -> list[Column]:
    return [
        Column("time", lambda row: render.time(row["time_ns"])),
        Column.of("event"),
        Column.of("node"),
        Column.of("term"),
        Column.of("index"),
        Column.of("resource"),
        Column.of("detail"),
    ]


def _show_rows(render: Renderer, columns: Sequence[Column], rows: Sequence[Row], *, first: bool) -> None:
    if render.format in ("json", "jsonl"):
        for row in rows:
            render.stream("ClusterEvent", row)
        return
    titles = [column.title for column in columns]
    for number, row in enumerate(rows):
        render.stream_row(titles if first and number == 0 else None, [column.read(row) for column in columns])
