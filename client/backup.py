"""Downloads a backup from a node, for ``snapshot save``, ``Client.backup`` and ``Node.backup``."""

import asyncio
import itertools
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Protocol
lazy from importlib import metadata

from ..api.log import BeginSnapshot, Capture, EndSnapshot, NextPart
from ..api.method import Request, to_wire
from ..base.errors import Busy, FencepostError, NoEndpoint, NoLeader
from ..raft.core.configuration import decode_configuration
from ..raft.core.entry import Snapshot
from .calls import RetryingCall
from .engine import Engine
lazy from ..storage.backup.files import BackupFile, BackupLabel
lazy from ..storage.backup.paths import BackupWriter, Target

type _Label = BackupLabel
"""As the type of a field, the class itself would load the storage package into every client."""

TRIES = 3
"""How often a request is tried if the node is busy, or if a part of the backup does not arrive."""
PAUSE_S = 1.0
END_TIMEOUT_S = 2.0
"""How long to wait for the node to end the backup session. A session that is not ended expires by itself."""


class Ask(Protocol):
    """Sends a request to the one node that the backup is taken from."""

    async def __call__[R](self, request: Request[R], /) -> R: ...


@dataclass(frozen=True, slots=True)
class Backup:
    """A backup that was saved completely."""

    path: Path
    """The path of the backup file, or ``-`` if the backup was written to an open file object."""
    cluster_id: str
    incarnation: int
    index: int
    """The backup holds the state after this log index."""
    size_bytes: int
    """The size of the state, without the file's header."""
    _label: _Label = field(repr=False)


def backup_of(file: BackupFile) -> Backup:
    label, snapshot = file.label, file.label.snapshot
    return Backup(file.path, label.cluster_id, label.incarnation, snapshot.last_index, snapshot.size_bytes, label)


def new_label(cluster_id: str, incarnation: int, node_id: str, snapshot: Snapshot) -> BackupLabel:
    return BackupLabel(cluster_id, incarnation, node_id, metadata.version("fencepost"), time.time_ns(), snapshot)


async def save_from_cluster(
    engine: Engine, endpoint: str | None, target: Target, overwrite: bool, timeout_s: float
) -> Backup:
    """Save the state of the node at ``endpoint``, by default the leader's.

    A node cannot answer pings while it encodes a large state in one call that holds the GIL. So the download has a
    connection of its own, which tolerates silence for as long as a call may take.
    """
    patient: Engine | None = None

    async def ask[R](request: Request[R]) -> R:
        nonlocal endpoint, patient
        endpoint = endpoint or await _leader_address(engine, timeout_s)
        if patient is None:
            options = engine.options
            patient = Engine([endpoint], options._replace(sweep_s=max(options.sweep_s, min(timeout_s, 60.0))))
        return request.parse_reply(
            await RetryingCall(patient, request.method.name, to_wire(request), timeout_s).to_one(endpoint)
        )

    try:
        return await save_from_node(ask, target, overwrite)
    finally:
        if patient is not None:
            await patient.close()


async def _leader_address(engine: Engine, timeout_s: float) -> str:
    status = await RetryingCall(engine, "status", {}, timeout_s).to_leader()
    for endpoint in engine.endpoints:
        if endpoint.link is not None and endpoint.node_id == status["node_id"]:
            return endpoint.address
    raise NoLeader("no leader to save from; nothing was written", next_step="fencepost status")


async def save_from_node(ask: Ask, target: Target, overwrite: bool) -> Backup:
    # One thread does all the writing, so after a cancellation the cleanup waits for the write in progress.
    thread = ThreadPoolExecutor(1, "fencepost-backup")
    write = partial(asyncio.get_running_loop().run_in_executor, thread)
    opened = thread.submit(BackupWriter, target, overwrite=overwrite)
    session = ""

    def close() -> None:
        if not opened.cancelled() and opened.exception() is None:
            opened.result().close()

    try:
        writer = await asyncio.wrap_future(opened)
        begun = await _retried(ask, BeginSnapshot(), Busy)
        session = begun.session
        await write(writer.begin, new_label(begun.cluster_id, begun.incarnation, begun.node_id, _snapshot_of(begun)))
        for sequence in itertools.count():
            part = await _retried(ask, NextPart(session, sequence), NoEndpoint)
            await write(writer.append, part.data)
            if part.last:
                break
        return backup_of(await write(writer.publish))
    finally:
        closed = write(close)
        thread.shutdown(wait=False)
        await asyncio.shield(closed)
        if session:
            with suppress(FencepostError, TimeoutError):
                async with asyncio.timeout(END_TIMEOUT_S):
                    await ask(EndSnapshot(session))


def _snapshot_of(begun: Capture) -> Snapshot:
    configuration = decode_configuration(begun.configuration)
    return Snapshot(begun.last_index, begun.last_term, begun.last_time_ns, configuration, begun.configuration_index)


async def _retried[R](ask: Ask, request: Request[R], retry_on: type[FencepostError]) -> R:
    for _ in range(TRIES - 1):
        try:
            return await ask(request)
        except retry_on as error:
            await asyncio.sleep(PAUSE_S if isinstance(error, Busy) else 0)
    return await ask(request)
