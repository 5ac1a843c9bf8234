"""A node's read-only queries, answered as JSON-like bodies."""

from __future__ import annotations

import os
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Any

from ...core.configuration import Configuration
from ...core.errors import CommandInvalid, NotFound, NotLeader
from ...core.events import Role
from ...core.progress import Progress, ProgressState
from ...core.token import token_json
from ...outbox.listing import Filter, scan
from ...outbox.machine import OutboxMachine
from ...outbox.operation import TERMINAL, Operation, OperationState
from ...outbox.uncertainty import incarnation_start, may_have_been_applied
from ...values import json_or_text
from ..loop import RaftLoop
from ..reads import Consistency
from .members import configuration_json

LIST_LIMIT_MAX = 1000
LIST_BYTES_MAX = 1 << 20
"""A page ends once its results and errors reach this size, so that it fits in a frame."""
LIST_SCAN_MAX = 50_000
"""Commands scanned per call. A page may be short; ``next_after`` says where to continue."""


@dataclass(kw_only=True)
class NodeQueries:
    """``status``, ``command.get``, ``command.list``, ``member.list`` and ``events``."""

    loop: RaftLoop
    machine: OutboxMachine
    identity: dict[str, Any]
    """Copied into every status."""
    links: Callable[[], dict[str, dict[str, Any]]]
    resources: Callable[[], dict[str, dict[str, Any]]]
    waiting_reason: Callable[[Operation], str]
    leader_address: Callable[[str], str]
    addresses: Callable[[], Mapping[str, str]]
    """Peer addresses by node id."""
    tls: Callable[[], dict[str, Any]] = dict
    disk: Callable[[], dict[str, Any]]
    happened: Callable[[int], list[dict[str, Any]]]
    """This node's local events after the given number."""
    sources: Callable[[], dict[str, dict[str, Any]]] = dict

    def __post_init__(self) -> None:
        self._started_at = self.loop.now()

    def methods(self) -> dict[str, Callable[[dict[str, Any]], Any]]:
        return {
            "status": self.status,
            "command.get": self.command_get,
            "command.list": self.command_list,
            "member.list": self.member_list,
            "events": self.events,
        }

    def status(self, parameters: dict[str, Any]) -> dict[str, Any]:
        raft = self.loop.raft
        links = self.links()
        resources = self.resources()
        for peer, progress in raft.progress.items():
            if peer in links:
                links[peer]["match_index"] = progress.match_index
                links[peer]["replicating"] = progress.state is ProgressState.REPLICATE
                links[peer]["snapshot"] = _snapshot_progress(progress)
        election = self.machine.elections[-1] if self.machine.elections else None
        return {
            **self.identity,
            "role": raft.role.value,
            "term": raft.current_term,
            "leader": raft.leader,
            "last_leader": self._last_leader(),
            "leader_client_address": self.leader_address(raft.leader) if raft.leader else "",
            "confirmed": raft.role is Role.LEADER and self.loop.holds_lease(),
            "commit_index": raft.commit_index,
            "last_index": raft.log.last_index,
            "applied_index": self.loop.applier.last_applied,
            "feature_level": self.loop.applier.cluster.level,
            "writes": raft.write_sequence,
            "voters": list(raft.configuration.voters),
            "outgoing": list(raft.configuration.outgoing),
            "learners": list(raft.configuration.learners),
            "joint": raft.configuration.is_joint,
            "transfer_to": "" if raft.transfer is None else raft.transfer.target,
            "first_index": raft.log.first_index,
            "snapshot_index": 0 if raft.snapshot is None else raft.snapshot.last_index,
            "peers": links,
            "tls": self.tls(),
            "disk": self.disk(),
            "clock": self.loop.cluster_time.status(),
            "resources": resources,
            "sources": self.sources(),
            "undefined": {
                name: len(waiting)
                for name, waiting in self.machine.pending.items()
                if waiting and name not in resources
            },
            "last_election": None if election is None else self._election(election),
            "longest_loop_lag_ms": self.loop.longest_lag_ns / 1e6,
            "state_digest": self._state_digest(),
            "outbox": self._outbox(),
            "uptime_s": (self.loop.now() - self._started_at) / 1e9,
            "pid": os.getpid(),
        }

    def member_list(self, parameters: dict[str, Any]) -> dict[str, Any]:
        """The members of this node's current configuration; on the leader, with their progress."""
        raft = self.loop.raft
        configuration = raft.configuration
        addresses, links = self.addresses(), self.links()
        members = []
        for node in configuration.members:
            progress = raft.progress.get(node)
            own = node == raft.node_id
            members.append(
                {
                    "node": node,
                    "part": _part(configuration, node),
                    "leader": node == raft.leader,
                    "address": addresses.get(node, ""),
                    "connected": None if own else bool(links.get(node, {}).get("connected")),
                    "match_index": raft.durable_index if own else progress.match_index if progress else None,
                    "behind": raft.log.last_index - progress.match_index if progress else None,
                    "last_contact_s": (raft.now - progress.contact_at) / 1e9 if progress and progress.heard else None,
                }
            )
        return {
            "members": members,
            "incarnation": self.identity.get("incarnation"),
            "configuration": configuration_json(configuration),
            "configuration_index": raft.configuration_index,
            "committed": raft.configuration_index <= raft.commit_index,
        }

    def _outbox(self) -> dict[str, Any]:
        """Retention counts and the done watermark."""
        machine = self.machine
        return {
            "operations": len(machine.operations),
            "forgotten": machine.forgotten,
            "retention_ns": machine.retention.age_limit_ns,
            "retention_count": machine.retention.ended_max,
            "done_watermark": machine.done_watermark,
            "forgotten_ids_ns": machine.forgotten_ids_ns,
            "cluster_time_ns": machine.cluster_time_ns,
        }

    def _state_digest(self) -> dict[str, Any] | None:
        """The latest digest, or None if states are not compared."""
        if self.loop.divergence is None:
            return None
        ledger = self.loop.divergence.ledger
        index, digests = ledger.newest or (0, {})
        return {
            "index": index,
            "digests": {str(kind): digest.hex() for kind, digest in digests.items()},
            "agreed_index": ledger.agreed_index,
            "differences": ledger.differences,
        }

    def _last_leader(self) -> dict[str, Any] | None:
        """The previous leader, while there is no current one."""
        last = self.loop.executor.last_leader
        if last is None or self.loop.raft.leader:
            return None
        return {"node": last[0], "heard_s_ago": (self.loop.now() - last[1]) / 1e9}

    @staticmethod
    def _election(record: Any) -> dict[str, Any]:
        election = record.election
        return {
            "index": record.index,
            "time_ns": record.time_ns,
            "node": election.node,
            "token": token_json(election.token),
            "stages": [{"stage": stage.stage, "seconds": stage.seconds} for stage in election.stages],
        }

    def command_get(self, parameters: dict[str, Any]) -> dict[str, Any]:
        operation_id = str(parameters.get("id", ""))
        operation = self.machine.operations.get(operation_id)
        confirmed = parameters.get("consistency") not in (None, Consistency.STALE)
        if operation is None and not confirmed and not self._knows_every_command():
            # "Not found" may make the caller resubmit under a new id, so it must be certain. A follower,
            # an isolated leader or one that has not caught up cannot be.
            raise NotLeader(
                f"no command {operation_id!r} is applied on node {self.identity['node_id']}, "
                "which is not the leader or is still catching up",
                next_step="retry, or try another node",
            )
        if operation is None:
            raise NotFound(
                f"no command {operation_id!r} is applied on node {self.identity['node_id']}",
                next_step="fencepost command list",
            )
        body = self._summary(operation)
        body["payload"] = operation.payload.decode("utf-8", "replace")
        body["not_before_ns"] = operation.not_before_ns or None
        body["deadline_ns"] = operation.deadline_ns or None
        body["next_try_ns"] = operation.next_try_ns or None
        body["cancel_asked_ns"] = operation.cancel_ns or None
        body["may_have_been_applied"] = self._may_have_been_applied(operation)
        body["waiting_reason"] = "" if operation.state in TERMINAL else self.waiting_reason(operation)
        body["history"] = [
            {
                "index": row.index,
                "time_ns": row.time_ns,
                "state": str(row.state),
                "attempt": row.attempt,
                "token": token_json(row.token),
                "note": row.note,
            }
            for row in operation.history
        ]
        return body

    def _knows_every_command(self) -> bool:
        """Whether this node holds the lease and has applied all earlier terms."""
        return self.loop.holds_lease() and self.loop.applier.last_applied >= self.loop.term_start_index()

    def _summary(self, operation: Operation) -> dict[str, Any]:
        return {
            "id": operation.operation_id,
            "resource": operation.resource,
            "effect": operation.effect,
            "lane": operation.lane or None,
            "state": operation.state.value,
            "index": operation.index,
            "term": operation.term,
            "place": operation.place,
            "attempt": operation.attempt,
            "failures": operation.failures,
            "token": token_json(operation.token),
            "submitted_ns": operation.submitted_ns,
            "finished_ns": operation.finished_ns or None,
            "result": json_or_text(operation.result),
            "error": operation.error or None,
        }

    def _may_have_been_applied(self, operation: Operation) -> bool:
        term = self.loop.raft.current_term
        start = incarnation_start(self.machine, self.identity["incarnation"], term, self.loop.cluster_time_ns())
        return may_have_been_applied(self.machine, operation, start, term)

    def command_list(self, parameters: dict[str, Any]) -> dict[str, Any]:
        state, resource, effect, lane = (parameters.get(name) for name in ("state", "resource", "effect", "lane"))
        states = {state} if state else set(parameters.get("states") or ())
        if state and state not in {known.value for known in OperationState}:
            raise CommandInvalid(
                f"no state {state!r}", next_step="one of: " + ", ".join(known.value for known in OperationState)
            )
        limit = max(1, min(int(parameters.get("limit") or 100), LIST_LIMIT_MAX))
        after = int(parameters.get("after_index") or 0)
        found: list[dict[str, Any]] = []
        next_after = last = size = scanned = 0
        search = str(parameters.get("search") or "")
        wanted = Filter(states=states, resource=resource, effect=effect, lane=lane, search=search)
        for index, operation, cost in scan(
            self.machine, wanted, after, newest_first=parameters.get("order") == "newest"
        ):
            if len(found) == limit or scanned >= LIST_SCAN_MAX or size >= LIST_BYTES_MAX:
                next_after = last
                break
            last, scanned = index, scanned + cost
            if operation is not None:
                found.append(self._summary(operation))
                size += len(operation.result) + len(operation.error)
        return {"commands": found, "next_after": next_after}

    def events(self, parameters: dict[str, Any]) -> dict[str, Any]:
        after = int(parameters.get("after_index") or 0)
        return {
            "elections": [self._election(record) for record in self.machine.elections if record.index > after],
            "activations": [
                {
                    "index": record.index,
                    "time_ns": record.time_ns,
                    "resource": record.activation.resource,
                    "token": token_json(record.activation.token),
                    "holder": record.activation.holder,
                    "returned": record.returned,
                    "in_doubt": record.in_doubt,
                }
                for record in self.machine.activations
                if record.index > after
            ],
            "happened": self.happened(int(parameters.get("after_number") or 0)),
        }


def _snapshot_progress(progress: Progress) -> dict[str, int] | None:
    """The snapshot that a follower is being sent, and how much of it the follower has."""
    if progress.snapshot is None:
        return None
    return {
        "last_index": progress.snapshot.last_index,
        "size_bytes": progress.snapshot.size_bytes,
        "received_bytes": progress.snapshot_offset,
    }


def _part(configuration: Configuration, node: str) -> str:
    """A member's kind. In a joint configuration a voter may be incoming or outgoing."""
    if node in configuration.voters:
        return "voter" if not configuration.is_joint or node in configuration.outgoing else "incoming voter"
    return "outgoing voter" if node in configuration.outgoing else "learner"
