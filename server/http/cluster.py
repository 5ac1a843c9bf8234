"""The routes for the cluster's state, events and leadership."""

import asyncio
import heapq
import re
from collections.abc import AsyncIterator
from itertools import count
from typing import Any

from msgspec import Struct
from msgspec.structs import replace
from starlette.responses import StreamingResponse

from ...api.cluster import Events, GetEvents, TransferLeader
from ...api.findings import findings_of, findings_of_all
from ...api.hold import PreviewRelease
from ...api.machine import GetMachine, MachineStatus
from ...api.method import to_wire
from ...api.reload import Reloaded, ReloadNode
from ...api.remedies import with_direct_remedies
from ...api.status import GetStatus, Status
from ...base.errors import CommandInvalid, FencepostError
from ...base.replies import Int64
from ...outbox.status import Finding
from .backend import Session
from .routes import ApiRequest, Input, Route, encode, error_answer

POLL_S = 0.25
_POLLS_PER_KEEP_ALIVE = 12
_EVENT_ID = re.compile(r"([0-9]{1,18})(?:-(\w+)-([0-9]{1,18}))?")
"""An event id holds the last log index sent, followed by the process id and number of the last local event sent."""


class Caller(Struct):
    name: str
    roles: list[str]


class NodeStatus(Struct):
    """A node's status, with further fields as in `fencepost status -o json`, or the reason that it is unknown."""

    node_id: str
    error: str = ""
    role: str = ""
    term: Int64 = 0
    commit_index: Int64 = 0
    applied_index: Int64 = 0


class Cluster(Struct):
    """The cluster as `node` sees it. `leader` is empty if it knows none. `findings` are those of the whole cluster.

    `machine_bytes` is the size of the files of this node's `SqliteMachine` or `Log`, and null if it has neither.
    """

    node: str
    cluster_id: str
    leader: str
    term: Int64
    index: Int64
    caller: Caller
    nodes: list[NodeStatus]
    findings: list[Finding] = []
    machine_bytes: int | None = None


class Transfer(Input, frozen=True):
    """The default `target` is the most up-to-date voter."""

    target: str = ""


class Reload(Input, frozen=True):
    """With `dry_run`, the file is checked and compared, but nothing changes."""

    dry_run: bool = False


async def get_cluster(call: ApiRequest) -> Any:
    """Show the status of every member. Needs no leader."""
    own, others = await call.session.read_all(GetStatus())
    principal = call.session.principal
    nodes: list[Any] = [
        {"node_id": name, "error": body.message}
        if isinstance(body, FencepostError)
        else with_direct_remedies(replace(body, findings=findings_of(body)))
        for name, body in sorted({**others, own.node_id: own}.items())
    ]
    caller = Caller(principal.name or principal.kind, list(principal.roles))
    findings = findings_of_all([each for each in nodes if isinstance(each, Status)])
    staging = call.backend.node.staging
    size = sum(files.values()) if staging and (files := staging.host.file_bytes()) else None
    return Cluster(own.node_id, own.cluster_id, own.leader, own.term, own.applied_index, caller, nodes, findings, size)


async def get_machine(call: ApiRequest) -> Any:
    """Show the programs and the findings of an embedded state machine, as the leader knows them."""
    return await call.ask(GetMachine)


async def reload_node(call: ApiRequest) -> Any:
    """Make the node that receives this request read its configuration again."""
    return await call.ask(ReloadNode)


async def get_events(call: ApiRequest) -> Any:
    """Follow elections, activations and this node's own events, as server-sent events.

    With `Accept: application/json`, returns the recent events of all reachable nodes instead.
    """
    accept = call.headers.get(b"accept", b"")
    if b"application/json" in accept and b"text/event-stream" not in accept:
        own, others = await call.session.read_all(GetEvents())
        own.happened += [event for each in others.values() if isinstance(each, Events) for event in each.happened]
        own.happened.sort(key=lambda event: event.time_ns)
        return own
    last = _EVENT_ID.fullmatch(call.headers.get(b"last-event-id", b"").decode("latin-1") or "0")
    if last is None:
        raise CommandInvalid("the Last-Event-ID is not the id of an event")
    process = call.backend.node.identity.process
    cursor = {"after_index": int(last[1]), "after_number": int(last[3]) if last[2] == process else 0}
    # Read the first events before the stream starts, so that an error can still set the HTTP status code.
    first = await _new_events(call.session, process, cursor)
    stream = () if call.scope["method"] == "HEAD" else _stream(call.session, process, cursor, first)
    return StreamingResponse(stream, media_type="text/event-stream", headers={"X-Accel-Buffering": "no"})


async def _stream(session: Session, process: str, cursor: dict[str, int], first: bytes) -> AsyncIterator[bytes]:
    """Stream events by polling. Each poll is authorized again, so revoking a credential ends the caller's streams."""
    yield b"retry: 1000\n\n" + first
    try:
        for polls in count(1):
            await asyncio.sleep(POLL_S)
            if (events := await _new_events(session, process, cursor)) or polls % _POLLS_PER_KEEP_ALIVE == 0:
                yield events or b": keep-alive\n\n"
    except FencepostError as error:
        yield b"event: problem\ndata: " + error_answer(error).body + b"\n"


async def _new_events(session: Session, process: str, cursor: dict[str, int]) -> bytes:
    """Encode the events after ``cursor``, and advance it."""
    body = to_wire(await session.ask(GetEvents.parse(cursor)))
    logged = [{"event": "elected", **each} for each in body["elections"]]
    logged += [{"event": "activated", **each} for each in body["activations"]]
    logged.sort(key=lambda event: event["index"])
    encoded = []
    for event in heapq.merge(logged, body["happened"], key=lambda event: event["time_ns"]):
        position = "number" if "number" in event else "index"
        cursor[f"after_{position}"] = event[position]
        event_id = f"{cursor['after_index']}-{process}-{cursor['after_number']}"
        encoded.append(b"id: %s\ndata: %s\n\n" % (event_id.encode(), encode(event)))
    return b"".join(encoded)


_RESUME = {"Last-Event-ID": "Resume after this event, on any node."}
ROUTES = (
    Route("GET", "/v1/cluster", get_cluster, Cluster),
    Route.of("POST", "/v1/cluster/transfer", TransferLeader, body=Transfer),
    Route.of("GET", "/v1/cluster/hold", PreviewRelease),
    Route("GET", "/v1/machine", get_machine, MachineStatus),
    Route("POST", "/v1/node/reload", reload_node, Reloaded, body=Reload),
    Route("GET", "/v1/events", get_events, Events, headers=_RESUME, streams=True),
)
