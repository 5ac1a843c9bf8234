"""``snapshot.begin|next|end``: streams the state at one applied index to a client.

The capture is a linearizable read, so it holds every acknowledged command. Parts are encoded on demand on a worker
thread while the node keeps running. Nothing is written to this node's disk, and the log is not compacted.
"""

import asyncio
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from typing import Any

from ...base.errors import Busy, CommandInvalid, FencepostError, NotFound, SnapshotFailed
from ...base.logs import get_logger
from ...base.replies import Reply
from ...raft.core.configuration import encode_configuration
from ...raft.core.entry import Snapshot
from ...raft.core.snapshot import label_at
from ...raft.node.apply.staging import Captured
from ...raft.node.calls import contained, request_failure
from ...raft.node.loop import RaftLoop
from ...raft.node.reads import LocalReads
from ...raft.node.runner import BlockingRunner
from ..log import BeginSnapshot, Capture, EndSnapshot, NextPart, Part
from ..method import Empty, serves

_LOG = get_logger("fencepost.node")

SESSIONS_MAX = 2
"""The limit on concurrent captures. Each costs memory, because it keeps the old version of any state that changes."""
IDLE_S = 60.0
"""A capture expires after this long without a request."""
PART_BYTES = 1 << 20
"""The target size of a part; a part stays below twice this size.

The chunks that a state machine yields are split, because they may be too large for a frame.
"""


class _Session:
    """One capture being downloaded."""

    def __init__(self, captured: Captured) -> None:
        self.chunks = _cut(captured.contents)
        self.release = captured.release
        self.waiting: list[Reply[Any]] = []
        """The requests for the part that is being encoded. A client that loses its connection asks again."""
        self.encoded = 0
        """The number of parts encoded."""
        self.part: Part | None = None
        """The latest part, kept in case the client asks for it again."""
        self.expiry: asyncio.TimerHandle | None = None


class BackupCalls:
    """The node's side of ``fencepost snapshot save``."""

    def __init__(
        self,
        loop: RaftLoop,
        runner: BlockingRunner,
        *,
        identity: dict[str, Any],
        session_prefix: str,
        leader_address: Callable[[str], str],
    ) -> None:
        """``identity`` is copied into the reply.

        ``session_prefix`` is unique to this process, so that a download cannot continue across a restart.
        """
        self._loop = loop
        self._runner = runner
        self._identity = identity
        self._prefix = session_prefix
        self._reads = LocalReads(loop, leader_address)
        self._sessions: dict[str, _Session] = {}
        self._begun = 0

    # -- the calls --------------------------------------------------------------------------------

    @serves(BeginSnapshot)
    def begin(self, request: BeginSnapshot, reply: Reply[Capture]) -> None:
        def confirmed(_: None, error: BaseException | None) -> None:
            if error is None:
                self._loop.executor.backlog.when_at_rest(contained(reply, partial(self._capture, reply)))
            else:
                reply(None, _client_error(error))

        self._reads.read(lambda: None, confirmed)

    @serves(NextPart)
    def next(self, request: NextPart, reply: Reply[Part]) -> None:
        name, sequence = request.session, request.sequence
        session = self._sessions.get(name)
        if session is None:
            raise NotFound(
                f"no session {name!r}: it has expired, or the node has restarted",
                next_step="start the snapshot again",
            )
        if session.part is not None and session.part.sequence == sequence:
            self._renew(name, session)
            reply(session.part, None)
            return
        if sequence != session.encoded:
            raise CommandInvalid(f"part {sequence!r} of session {name} is not the next one, {session.encoded}")
        session.waiting.append(reply)
        if len(session.waiting) == 1:
            work = partial(_encode_part, session.chunks, session.encoded)
            self._runner.run(work, contained(reply, partial(self._encoded, name, session)))

    @serves(EndSnapshot)
    def end(self, request: EndSnapshot, reply: Reply[Empty]) -> None:
        self._drop(request.session)
        reply(Empty(), None)

    # -- helpers -----------------------------------------------------------------------------------

    def _capture(self, reply: Reply[Capture]) -> None:
        self._check_room()
        label = self._label()
        self._loop.applier.capture_then(True, contained(reply, lambda state: reply(self._open(label, state), None)))

    def _check_room(self) -> None:
        if len(self._sessions) >= SESSIONS_MAX:
            raise Busy(f"{SESSIONS_MAX} snapshots are being saved from this node already", next_step="retry later")

    def _open(self, label: Snapshot, captured: Captured | SnapshotFailed) -> Capture:
        if isinstance(captured, SnapshotFailed):
            raise captured
        try:
            self._check_room()  # Another capture may have ended first.
            if not captured.whole:
                raise Busy("this node is still applying committed entries", next_step="retry")
        except Busy:
            captured.release()
            raise
        self._begun += 1
        name = f"{self._prefix}-{self._begun}"
        session = self._sessions[name] = _Session(captured)
        self._renew(name, session)
        _LOG.info("backup_started", last_index=label.last_index, session=name)
        return Capture(
            **self._identity,
            session=name,
            last_index=label.last_index,
            last_term=label.last_term,
            last_time_ns=label.last_time_ns,
            configuration=encode_configuration(label.configuration),
            configuration_index=label.configuration_index,
        )

    def _label(self) -> Snapshot:
        raft, applied = self._loop.raft, self._loop.applier.last_applied
        if raft.snapshot is not None and raft.snapshot.last_index == applied:
            return raft.snapshot
        if applied + 1 < raft.log.window_start:
            # The snapshot's metadata needs the time of the last applied entry, which is no longer in memory.
            raise Busy("this node is still applying committed entries", next_step="retry")
        if not applied or not raft.configuration_at(applied)[1].voters:
            raise NotFound("this node has applied nothing yet", next_step="fencepost status")
        return label_at(raft, applied)

    def _encoded(self, name: str, session: _Session, part: Any, error: BaseException | None) -> None:
        waiting, session.waiting = session.waiting, []
        failure = _client_error(error)
        if failure is not None:
            _LOG.error(
                "backup_failed", session=name, code=failure.code, reason=failure.message, next_step=failure.next_step
            )
            self._drop(name)
        else:
            session.encoded += 1
            session.part = part
            if name in self._sessions:
                self._renew(name, session)
        for reply in waiting:
            reply(part, failure)

    def _renew(self, name: str, session: _Session) -> None:
        """Restart the session's idle timer."""
        if session.expiry is not None:
            session.expiry.cancel()
        session.expiry = self._loop.event_loop.call_later(IDLE_S, self._expire, name, session)

    def _expire(self, name: str, session: _Session) -> None:
        if not session.waiting:  # While a request waits for a part, the timer stays off until the part is ready.
            self._drop(name)

    def _drop(self, name: str) -> None:
        session = self._sessions.pop(name, None)
        if session is not None:
            session.release()
            if session.expiry is not None:
                session.expiry.cancel()

    async def close(self) -> None:
        """Drop all sessions, and wait a bounded time for the worker thread to stop."""
        for name in list(self._sessions):
            self._drop(name)
        await self._runner.close()


def _cut(chunks: Iterable[bytes]) -> Iterator[bytes]:
    """Split chunks that are longer than a part. This is safe, because snapshot readers ignore chunk boundaries."""
    for chunk in chunks:
        for start in range(0, len(chunk), PART_BYTES):
            yield chunk[start : start + PART_BYTES]


def _encode_part(chunks: Iterator[bytes], sequence: int) -> Part:
    pieces: list[bytes] = []
    size = 0
    for chunk in chunks:
        pieces.append(chunk)
        size += len(chunk)
        if size >= PART_BYTES:
            return Part(sequence, b"".join(pieces), last=False)
    return Part(sequence, b"".join(pieces), last=True)


def _client_error(error: BaseException | None) -> FencepostError | None:
    return None if error is None else request_failure("encoding the snapshot", error, "snapshot_encoding_failed")
