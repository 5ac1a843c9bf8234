"""Decodes log entries for display."""

import re
from collections.abc import Mapping
from contextlib import suppress
from enum import IntEnum
from typing import Any, get_args

from msgspec import DecodeError, Struct, msgpack, to_builtins
from msgspec.structs import asdict

from ..api.members import Membership
from ..api.method import to_wire
from ..api.proposals.envelope import Delivery, decode_envelope, decode_version, proposal_in
from ..api.status import retention_text
from ..base.errors import UnknownEntry
from ..base.token import token_json
from ..base.values import json_or_text
from ..leases.state import codec as coordination
from ..machines.applying.marks import unpack
from ..outbox.state import codec
from ..outbox.state.transitions import AttemptVerdict, Ruling
from ..raft.core.configuration import decode_configuration
from ..raft.core.entry import Entry, EntryKind
from ..raft.node.apply.cluster import decode_change
from ..raft.node.apply.verdicts import Admitted, Scan, Settled
from .output import token_text

KIND_LENGTH_MAX = 100
"""A longer tag of a proposal is cut."""
IDS_SHOWN = 3
"""How many ids the summary of an entry about many commands shows."""
KINDS = {int(kind): kind.name.lower().replace("_", "-") for kind in EntryKind}
TYPES: dict[type, str] = {
    **{kind: re.sub(r"\B(?=[A-Z])", "-", kind.__name__).lower() for kind in get_args(codec.OutboxEntry)},
    **{kind: f"lease.{kind.__name__.lower()}" for kind in coordination.Change.__subclasses__()},
    codec.Dismiss: "dismiss-contradiction",
}
"""The ``type`` in the output, for each class of record and its subclasses. Scripts rely on these names, so a class
that is renamed needs a row here."""


def entry_json(entry: Entry) -> dict[str, Any]:
    """An entry as JSON. The fields of ``content`` depend on its ``type``."""
    return {
        "index": entry.index,
        "term": entry.term,
        "entry_kind": KINDS.get(entry.kind, str(entry.kind)),
        "time_ns": entry.time_ns,
        "bytes": len(entry.data),
        "content": _content(entry),
    }


def _content(entry: Entry) -> dict[str, Any]:
    try:
        if entry.kind == EntryKind.CONFIGURATION:
            return {"type": "configuration", **to_wire(Membership.of(decode_configuration(entry.data)))}
        if entry.kind == EntryKind.CLUSTER:
            return _cluster(entry)
        if entry.kind == EntryKind.COORDINATION:
            return _lease(coordination.decode(entry))
        if entry.kind == EntryKind.OUTBOX:
            return _outbox(codec.decode(entry.data))
    except UnknownEntry as error:
        return {"type": "unknown", "unknown": error.message}
    if entry.kind == EntryKind.EMBEDDED:
        return _embedded(entry.data)
    if entry.kind == EntryKind.NO_OP:
        return {"type": "no-op"}
    return {"type": "unknown", "unknown": f"entries of kind {entry.kind} need a newer version"}


def _type_of(record: object) -> str:
    return next(name for kind, name in TYPES.items() if isinstance(record, kind))


def _embedded(data: bytes) -> dict[str, Any]:
    if (version := decode_version(proposal := proposal_in(data))) is not None:
        return {"type": "machine-version", "version": version}
    content = {"type": "embedded", "data": json_or_text(data)}
    if envelope := decode_envelope(proposal):
        content |= {"id": envelope.operation_id or None, "kind": _kind_of(envelope.command)}
    if isinstance(envelope, Delivery):
        content["ending"] = {"id": envelope.operation_id, "effect": envelope.effect, "origin": envelope.origin or None}
    return content


class _Tagged(Struct):
    type: str | int


def _kind_of(command: bytes) -> str | None:
    """The tag in a record's field ``type``. That of an array-like struct cannot be told from a tuple's first value."""
    with suppress(DecodeError, UnicodeError, RecursionError):
        return str(msgpack.decode(command, type=_Tagged).type)[:KIND_LENGTH_MAX]
    return None


def _cluster(entry: Entry) -> dict[str, Any]:
    change = decode_change(entry)
    content = {name: value for name, value in to_builtins(change).items() if name != "sha256"}
    match change:  # Hashes and keys tell a reader nothing, so they are only counted.
        case Admitted():
            content["features"] = len(change.features)
        case Settled():
            content["marks"] = len(unpack(change.after, change.marks))
        case Scan():
            del content["after"]
            content["after_bytes"] = len(change.after)
    # From feature level 6, a disagreement is stored without words. Scripts rely on always finding these two fields.
    for found in content.get("record", {}).get("disagreements", ()):
        found.setdefault("message", f"{content['key']} disagrees with the log ({found['evidence']})")
        found.setdefault("remedy", "fencepost status")
    return content


def _lease(change: coordination.Change) -> dict[str, Any]:
    body = asdict(change) | {"key": change.key.hex()}
    if "data" in body:
        body["checkpoint_bytes"] = len(body.pop("data"))
    return {"type": _type_of(change), **body}


def _outbox(record: codec.OutboxEntry) -> dict[str, Any]:
    if isinstance(record, codec.Many):
        request = {name: value for name, value in _outbox(record.request).items() if name != "id"}
        return {"type": _type_of(record), "request": request, "ids": record.ids}
    if isinstance(record, codec.Replace):
        return _outbox(codec.decode(record.submission)) | {"type": _type_of(record), "replaces": record.original_id}
    body = {"id" if name == "operation_id" else name: value for name, value in record._asdict().items()}
    if "token" in body:
        body["token"] = token_json(body["token"])
    match record:
        case codec.Command():
            body |= {"lane": record.lane or None, "payload": json_or_text(record.payload)}
            body = {name: value for name, value in body.items() if value or not name.endswith("_ns")}
            body |= {"metadata": dict(record.metadata)} if record.metadata else {}
        case codec.Place():
            body["enqueued"] = asdict(record.enqueued) | {"payload": json_or_text(record.enqueued.payload)}
        case codec.Dispatch():
            body["attempts"] = [row._asdict() for row in body.pop("rows")]
        case codec.Outcome():
            body["attempts"] = [_outcome(row) for row in body.pop("rows")]
        case codec.Late():
            body["attempts"] = [
                {"id": name, "position": position, "attempt": attempt, "result": json_or_text(result)}
                for name, position, attempt, result in body.pop("rows")
            ]
        case codec.LostEnding():
            body["digest"] = record.digest.hex()
        case codec.Election():
            body["stages"] = [stage._asdict() for stage in record.stages]
        case codec.Definitions():
            rows = [*body["on_end"], *body["in_lane"]]
            body["in_lane"] = [f"{resource}.{effect}" for resource, effect, _ in record.in_lane]
            body["on_end"] = {f"{resource}.{effect}": each._asdict() for resource, effect, each in rows}
        case codec.Resolve():
            finding, result = _name(Ruling, record.finding), json_or_text(record.result)
            body |= {"finding": finding, "attempt": record.attempt or None, "result": result}
    return {"type": _type_of(record), **body}


def _outcome(row: codec.OutcomeRow) -> dict[str, Any]:
    return {
        "index": row.index,
        "attempt": row.attempt,
        "verdict": _name(AttemptVerdict, row.verdict),
        "result": json_or_text(row.result),
        "error": row.error or None,
        "next_try_ns": row.next_try_ns or None,
    }


def _name(kind: type[IntEnum], number: int) -> str:
    try:
        return kind(number).name.lower().replace("_", "-")
    except ValueError:
        return str(number)


def summary(row: Mapping[str, Any]) -> str:
    """The content of :func:`entry_json` in one line."""
    content = row["content"]
    match content["type"]:
        case "command" | "replace":
            lane = f" lane {content['lane']}" if content["lane"] else ""
            what = f"replace {content['replaces']} by" if "replaces" in content else "command"
            return f"{what} {content['id']}: {content['resource']} {content['effect']}{lane}"
        case "dispatch" | "outcome":
            return f"{content['type']} {content['resource']} {token_text(content['token'])}: {_attempts(content)}"
        case "activation":
            return f"activation {content['resource']} {token_text(content['token'])} by {content['holder']}"
        case "election":
            seconds = sum(stage["seconds"] for stage in content["stages"])
            return f"election of {content['node']} {token_text(content['token'])}, {seconds:.3f} s"
        case "cancel" | "retry" | "redrive" | "redo" | "discard" | "dismiss-contradiction":
            return f"{content['type']} {content['id']}" + _note(content)
        case "resolve":
            return f"resolve {content['id']} as {content['finding']}" + _note(content)
        case "many":
            ids = content["ids"]
            more = f" and {len(ids) - IDS_SHOWN:,} more" if len(ids) > IDS_SHOWN else ""
            return summary({"content": {**content["request"], "id": ", ".join(ids[:IDS_SHOWN]) + more}})
        case "begin-cancel":
            first, end = content["bounds"][0], content["bounds"][-1]
            count = sum(content["bounds"][1::2]) - sum(content["bounds"][::2])
            return f"begin-cancel of {count:,} between entries {first} and {end - 1}" + _note(content)
        case "late":
            return f"late success of {', '.join(each['id'] for each in content['attempts'])}"
        case "lost-ending":
            return f"lost-ending {content['id']}: {content['state']} before the restore"
        case "end-cancel":
            return f"end-cancel of the selection of entry {content['begun_at']}"
        case "expiry":
            return f"deadline of {content['resource']}: {', '.join(map(str, content['indexes']))}"
        case "pause":
            return f"{'pause' if content['paused'] else 'resume'} {content['resource']}" + _note(content)
        case "counterpart":
            accepted = f", accepted by {content['by']}" if content.get("by") else ""
            return f"record of {content['key']}{accepted}" + _note({"note": "", **content})
        case "losses":
            return f"losses ({content['lost']}) of {content['name']}, {content['status']}: {', '.join(content['ids'])}"
        case "abandon":
            return f"{content['type']} {', '.join(content['ids'])}" + _note(content)
        case "uncertain":
            return f"possibly executed at {content['resource']}: {', '.join(map(str, content['indexes']))}"
        case "level" | "token.create" | "token.revoke" | "cert.revoke":
            return f"{content['type']} {content.get('level') or content.get('name') or content['serial']}"
        case name if name.startswith("lease."):
            request = f": {content['scope']} for {content['holder']}" if "scope" in content else ""
            return f"{name} {content['key'][:8]}/{int(content['key'][-16:], 16)}{request}"
        case "definitions":
            pairs = [f"{name} -> {each['resource']}.{each['effect']}" for name, each in content["on_end"].items()]
            return f"definitions of on_end: {', '.join(pairs) or 'none'}"
        case "enqueue":
            return "enqueue: the next follow-up takes this index"
        case "place":
            made = content["enqueued"]
            what = "cancellation" if made["cancels"] else f"{made['resource']} {made['effect']}"
            return f"place {made['id']} of entry {made['index']}: {what}"
        case "tick":
            return "tick: advances cluster time"
        case "retention":
            window_ns = codec.Retention(content["window_ns"]).age_limit_ns
            return f"retention: {retention_text(window_ns, content['ended_max'], content['reuse_after_ns'])}"
        case "configuration":
            rest = [f", {key} {' '.join(content[key])}" for key in ("outgoing", "learners", "retired") if content[key]]
            return f"configuration: voters {' '.join(content['voters'])}" + "".join(rest)
        case "no-op":
            return "no-op: a leader begins its term"
    return _machine_summary(content, row["bytes"])


def _machine_summary(content: Mapping[str, Any], size: int) -> str:
    match content["type"]:
        case "machine-version":
            return f"machine version {content['version']}"
        case "embedded" if ending := content.get("ending"):
            origin = f" from {ending['origin']}" if ending["origin"] else ""
            return f"embedded, {size} bytes: ending {ending['id']}{origin}"
        case "embedded":
            known = [f"{name} {content[name]}" for name in ("kind", "id") if content.get(name)]
            return f"embedded, {size} bytes" + (f": {', '.join(known)}" if known else "")
        case "admitted":
            sqlite = f", SQLite {content['library']}" if content["library"] else ""
            votes = "with" if content["votes"] else "without"
            return f"admitted: version {content['version']}{sqlite}, rules {content['rules']}, {votes} votes"
        case "settled":
            weak = "" if content["firm"] else ", without a majority"
            return f"settled through entry {content['through']}, marks: {content['marks']}{weak}"
        case "abandoned":
            what = f", the migration to version {content['version']}" if "version" in content else ""
            return f"abandoned entry {content['index']}{what}: {content['error'] or 'listed in skip_entries'}"
        case "split":
            return f"split: {content['what']}"
        case "keep":
            return f"keep the state of {content['node']}"
        case "dismiss":
            return f"dismiss the findings through entry {content['through']}"
        case "allow-version":
            return f"allow machine version {content['version']}"
        case "scan":
            return f"scan of {content['table'] or 'the schema'}"
        case "shrink":
            return "shrink the files"
        case "scanned":
            return "scanned all rows" + ("" if content["firm"] else ", without a majority")
    return f"unknown: {content['unknown']}"


def _attempts(content: Mapping[str, Any]) -> str:
    rows = content["attempts"]
    shown = [
        f"{row['index']}/{row['attempt']}" + (f" {row['verdict']}" if "verdict" in row else "") for row in rows[:4]
    ]
    return ", ".join(shown) + (f" and {len(rows) - 4} more" if len(rows) > 4 else "")


def _note(content: Mapping[str, Any]) -> str:
    return f": {content['note']}" if content["note"] else ""
