"""Follows the commands that a node's state machine applies, by reading them back from the log."""

import asyncio
from collections.abc import AsyncGenerator
from typing import Any

from ..api.local_connection import LocalConnection
from ..api.log import GetEntries
from ..api.proposals.envelope import decode_envelope, decode_version, proposal_in
from ..base.errors import NotFound
from ..machines.applying.applier import ProposalApplier
from ..machines.hosts.staging import Staging
from ..raft.core.entry import Entry, EntryKind
from ..raft.node.apply.staging import Phase
from ..raft.node.loop import RaftLoop
from ..server.calls.wakeups import Watch
from ..server.values import LogEntry

LOAD_PAUSE_S = 0.05


async def follow(
    loop: RaftLoop,
    watch: Watch,
    connection: LocalConnection,
    machine: ProposalApplier[Any, Any] | None,
    staging: Staging | None,
    start: int,
) -> AsyncGenerator[LogEntry[Any]]:
    """Yield the applied commands from index ``start`` until the node stops. See :meth:`Node.entries`."""
    applier, at = loop.applier, max(start, 1)
    while not watch.ended:
        if _loads(loop, staging):  # Until a load or replay ends, the machine cannot tell which entries took effect.
            await watch.leadership_changed(within_s=LOAD_PAUSE_S)
            continue
        page = await connection.ask(GetEntries(after_index=at - 1))
        if page.first_index > at:
            raise _compacted(f"the entries before {page.first_index} were compacted, and {at} was requested")
        for entry in page.entries:
            if entry.index > applier.last_applied or _loads(loop, staging):
                break
            at = entry.index + 1
            if machine is not None and (found := _applied(machine, entry)) is not None:
                yield found
        if at > applier.last_applied:
            await watch.entries_applied()
        else:
            await asyncio.sleep(0)  # Reading a page from memory never yields to the event loop, so yield here.


def _loads(loop: RaftLoop, staging: Staging | None) -> bool:
    return loop.applier.condition.phase is Phase.LOADING or bool(staging and (staging.is_replaying or staging.held))


def _applied[C](machine: ProposalApplier[C, Any], entry: Entry) -> LogEntry[C] | None:
    proposal = proposal_in(entry.data) if entry.kind == EntryKind.EMBEDDED else b""
    if (envelope := decode_envelope(proposal)) is None or decode_version(proposal) is not None:
        return None
    applied = machine.was_applied(entry.index, envelope)
    if applied is None:
        raise _compacted(f"entry {entry.index} was compacted into a snapshot, which no longer tells if it took effect")
    if not applied:
        return None
    command = machine.decode(envelope.command)
    return LogEntry(entry.index, entry.term, entry.time_ns, envelope.operation_id, command)


def _compacted(message: str) -> NotFound:
    return NotFound(message, next_step="get the state with read_with_index(), and follow the entries after its index")
