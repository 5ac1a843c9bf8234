"""The proxy's fence file, which stores the fence and each forwarded request with its response.

One durable transaction checks the token, deduplicates the request and records it as sent. At startup, a request that
was sent but has no outcome is in doubt, since the API may have executed it. Only one process may hold the file.
"""

import fcntl
import os
import sqlite3
from collections.abc import Callable, Mapping, Sequence
from contextlib import ExitStack
from enum import StrEnum
from pathlib import Path
from typing import Any, NamedTuple

import msgspec

from ...base.errors import ConfigurationError, FenceError, FencepostError, OperationIdReused
from ...base.private_files import create_database, private
from ...base.token import FencingToken
from ...outbox.resource import FenceMode
from ...resources.common.http.secrets import origin
from ...resources.common.ledger.records import StoredFence, check_fence

FORMAT = 1

_SCHEMA = (
    """CREATE TABLE IF NOT EXISTS proxy (
        one INTEGER PRIMARY KEY CHECK (one = 1),
        format INTEGER NOT NULL, resource TEXT NOT NULL, cluster TEXT NOT NULL, upstream TEXT NOT NULL,
        mode TEXT NOT NULL CHECK (mode IN ('observe', 'enforce')),
        observed_ns INTEGER NOT NULL,
        unfenced INTEGER NOT NULL DEFAULT 0, last_unfenced_ns INTEGER NOT NULL DEFAULT 0,
        would_reject INTEGER NOT NULL DEFAULT 0,
        refused INTEGER NOT NULL DEFAULT 0, replayed INTEGER NOT NULL DEFAULT 0
    )""",
    """CREATE TABLE IF NOT EXISTS proxy_fence (
        one INTEGER PRIMARY KEY CHECK (one = 1),
        incarnation INTEGER NOT NULL, term INTEGER NOT NULL, holder TEXT NOT NULL, accepted_ns INTEGER NOT NULL
    )""",
    """CREATE TABLE IF NOT EXISTS proxy_scopes (
        scope TEXT PRIMARY KEY, incarnation INTEGER NOT NULL, log_index INTEGER NOT NULL
    ) WITHOUT ROWID""",
    """CREATE TABLE IF NOT EXISTS proxy_operations (
        operation_id TEXT PRIMARY KEY,
        digest BLOB NOT NULL, state TEXT NOT NULL,
        incarnation INTEGER NOT NULL, term INTEGER NOT NULL, holder TEXT NOT NULL,
        first_ns INTEGER NOT NULL, sent INTEGER NOT NULL,
        status INTEGER NOT NULL DEFAULT 0, headers BLOB NOT NULL DEFAULT x'5b5d', body BLOB NOT NULL DEFAULT x'',
        answered_ns INTEGER NOT NULL DEFAULT 0
    ) WITHOUT ROWID""",
    "CREATE INDEX IF NOT EXISTS proxy_operations_by_state ON proxy_operations (state) WHERE state <> 'answered'",
    # Keep the number of stored responses in a counter, because count(*) would read every one of them.
    "CREATE TABLE IF NOT EXISTS proxy_answers (one INTEGER PRIMARY KEY CHECK (one = 1), answered INTEGER NOT NULL)",
    """INSERT INTO proxy_answers SELECT 1, count(*) FROM proxy_operations WHERE state = 'answered'
        AND NOT EXISTS (SELECT 1 FROM proxy_answers) HAVING NOT EXISTS (SELECT 1 FROM proxy_answers)""",
    """CREATE TRIGGER IF NOT EXISTS proxy_mode_latch BEFORE UPDATE OF mode ON proxy
        WHEN OLD.mode = 'enforce' AND NEW.mode <> 'enforce'
        BEGIN SELECT RAISE(ABORT, 'fencepost: a mode never goes back'); END""",
)


class MarkState(StrEnum):
    MARKED = "marked"
    """The request was recorded as sent, and its response has not been stored yet."""
    ANSWERED = "answered"
    DOUBT = "doubt"
    """The request was forwarded, but its response was lost."""


class StoredResponse(NamedTuple):
    status: int
    headers: list[tuple[str, str]]
    body: bytes


class FenceHeaders(NamedTuple):
    """The token headers of a request."""

    cluster: str
    token: FencingToken
    holder: str
    scope: str = ""
    """The scope whose lease the sender holds; empty if the sender is a cluster's leader executing a command.

    Each scope has its own fence, which records the scope's name as its holder.
    """


class ProxyStore:
    """The open fence file, used on one thread. Call methods through :meth:`run_batch`, which commits their changes."""

    def __init__(self, path: Path, *, resource: str, cluster: str, upstream: str, mode: FenceMode, now_ns: int) -> None:
        """Open the file.

        Raises :class:`ConfigurationError` if it is in use, or is for another API or a stricter mode.
        """
        self._resource = resource
        self._cluster = cluster
        self.mode = mode
        with ExitStack() as stack:
            try:
                lock = private(f"{path}.lock", os.O_RDWR | os.O_CREAT | os.O_CLOEXEC)
                stack.callback(os.close, lock)
                fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
                create_database(path)
                self._connection = sqlite3.connect(path, isolation_level=None, check_same_thread=False)
                stack.callback(self._connection.close)
                self._prepare(path, upstream, now_ns)
            except BlockingIOError as error:
                raise ConfigurationError(
                    f"another process holds {path}: an API has one proxy at a time",
                    next_step="stop the other proxy, even if it is frozen: it could still send stale requests",
                ) from error
            except (OSError, sqlite3.Error) as error:
                raise ConfigurationError(
                    f"{path} cannot be used as the fence of a proxy: {error}", next_step="check fence under [proxy]"
                ) from error
            self.close = stack.pop_all().close

    def _prepare(self, path: Path, upstream: str, now_ns: int) -> None:
        connection = self._connection
        connection.execute("PRAGMA journal_mode=WAL")
        connection.execute("PRAGMA synchronous=FULL")
        connection.execute("PRAGMA fullfsync=ON")
        connection.execute("BEGIN IMMEDIATE")
        for statement in _SCHEMA:
            connection.execute(statement)
        row = connection.execute("SELECT format, resource, cluster, upstream, mode FROM proxy").fetchone()
        if row is None:
            connection.execute(
                "INSERT INTO proxy (one, format, resource, cluster, upstream, mode, observed_ns) "
                "VALUES (1, ?, ?, ?, ?, ?, ?)",
                (FORMAT, self._resource, self._cluster, upstream, self.mode.value, now_ns),
            )
        else:
            self._check(path, row, upstream)
            connection.execute("UPDATE proxy SET mode = ?", (self.mode.value,))
        self.left_in_doubt = connection.execute(
            "UPDATE proxy_operations SET state = ? WHERE state = ?", (MarkState.DOUBT, MarkState.MARKED)
        ).rowcount
        connection.execute("COMMIT")

    def _check(self, path: Path, row: tuple[int, str, str, str, str], upstream: str) -> None:
        version, resource, cluster, before, mode = row
        if version > FORMAT:
            raise ConfigurationError(f"{path} is of format {version}; this version knows {FORMAT}")
        if (resource, cluster, before) != (self._resource, self._cluster, upstream):
            raise ConfigurationError(
                f"{path} is the fence of {resource!r} at a URL under {origin(before)}, for cluster {cluster!r}",
                next_step="use a separate fence file for each API and cluster",
            )
        if FenceMode(mode).rank > self.mode.rank:
            raise ConfigurationError(f"{path} is in mode {mode}, and there is no way back to {self.mode}")

    # -- transactions -----------------------------------------------------------------------------------

    def run_batch(self, works: Sequence[Callable[[], Any]]) -> list[tuple[Any, Exception | None]]:
        """Execute the functions in order, in one transaction. Results are durable only once this returns.

        A function that raises :class:`FencepostError` is rolled back alone. Raises ``sqlite3.Error``.
        """
        connection = self._connection
        results: list[tuple[Any, Exception | None]] = []
        connection.execute("BEGIN IMMEDIATE")
        with connection:
            for work in works:
                connection.execute("SAVEPOINT one")
                try:
                    results.append((work(), None))
                except FencepostError as error:
                    connection.execute("ROLLBACK TO one")
                    results.append((None, error))
                connection.execute("RELEASE one")
        return results

    def claim(self, sender: FenceHeaders, now_ns: int) -> StoredFence | None:
        """Raise the fence and return the previous one. Raises :class:`FenceError`."""
        stored = self._fence(sender.scope)
        self._pass(stored, sender, now_ns, strictly=True)
        return stored

    def mark(
        self, sender: FenceHeaders, operation_id: str, digest: bytes, now_ns: int, *, again_ns: int
    ) -> StoredResponse | MarkState | None:
        """Check the fence, deduplicate the request and mark it as sent.

        A request in doubt may be sent again until ``again_ns`` after it was first sent. Returns None if the request is
        to be sent, otherwise its stored response or the state that prevents sending. Raises :class:`FenceError` or
        :class:`OperationIdReused`, and then marks nothing.
        """
        self._pass(self._fence(sender.scope), sender, now_ns, strictly=self.mode is FenceMode.ENFORCE)
        row = self._connection.execute(
            "SELECT digest, state, first_ns, status, headers, body FROM proxy_operations WHERE operation_id = ?",
            (operation_id,),
        ).fetchone()
        if row is None:
            self._connection.execute(
                "INSERT INTO proxy_operations "
                "(operation_id, digest, state, incarnation, term, holder, first_ns, sent) "
                "VALUES (?, ?, ?, ?, ?, ?, ?, 1)",
                (operation_id, digest, MarkState.MARKED, *sender.token, sender.holder, now_ns),
            )
            return None
        before, state, first_ns, status, headers, body = row
        if before != digest:
            raise OperationIdReused(f"{operation_id!r} was used for another request", next_step="use another id")
        if state == MarkState.ANSWERED:
            self._connection.execute("UPDATE proxy SET replayed = replayed + 1")
            pairs = msgspec.json.decode(headers, type=list[tuple[str, str]])
            return StoredResponse(status, pairs, body)
        if state == MarkState.DOUBT and now_ns - first_ns < again_ns:
            self._connection.execute(
                "UPDATE proxy_operations SET state = ?, incarnation = ?, term = ?, holder = ?, sent = sent + 1 "
                "WHERE operation_id = ?",
                (MarkState.MARKED, *sender.token, sender.holder, operation_id),
            )
            return None
        return MarkState(state)

    def answered(self, operation_id: str, stored: StoredResponse, now_ns: int) -> None:
        headers = msgspec.json.encode(stored.headers)
        self._connection.execute(
            "UPDATE proxy_operations SET state = ?, status = ?, headers = ?, body = ?, answered_ns = ? "
            "WHERE operation_id = ?",
            (
                MarkState.ANSWERED,
                stored.status,
                headers,
                stored.body,
                now_ns,
                operation_id,
            ),
        )
        self._connection.execute("UPDATE proxy_answers SET answered = answered + 1")

    def lost(self, operation_id: str) -> None:
        """Record that the request's outcome is unknown."""
        self._connection.execute(
            "UPDATE proxy_operations SET state = ? WHERE operation_id = ?", (MarkState.DOUBT, operation_id)
        )

    def released(self, operation_id: str) -> None:
        """Record that the API did not execute this attempt.

        The request's record is deleted. If an earlier attempt may have been executed, the request stays in doubt
        instead.
        """
        self._connection.execute("DELETE FROM proxy_operations WHERE operation_id = ? AND sent = 1", (operation_id,))
        self.lost(operation_id)

    def unfenced(self, now_ns: int) -> None:
        """Count a request that is forwarded without a token."""
        self._connection.execute(
            "UPDATE proxy SET unfenced = unfenced + 1, would_reject = would_reject + 1, last_unfenced_ns = ?",
            (now_ns,),
        )

    def refused(self) -> None:
        self._connection.execute("UPDATE proxy SET refused = refused + 1")

    def counts(self) -> dict[str, int]:
        """The counters since the file was created."""
        names = ("observed_ns", "unfenced", "last_unfenced_ns", "would_reject", "refused", "replayed")
        row = self._connection.execute(f"SELECT {', '.join(names)} FROM proxy").fetchone()
        return dict(zip(names, row, strict=True))

    def status(self) -> Mapping[str, object]:
        fence = self._fence()
        states = dict(
            self._connection.execute(
                "SELECT state, count(*) FROM proxy_operations WHERE state <> 'answered' GROUP BY state"
            )
        )
        (states[MarkState.ANSWERED.value],) = self._connection.execute("SELECT answered FROM proxy_answers").fetchone()
        return {
            "resource": self._resource,
            "cluster": self._cluster,
            "mode": self.mode.value,
            "token": None if fence is None else f"{fence.token.incarnation}.{fence.token.term}",
            "holder": "" if fence is None else fence.holder,
            **self.counts(),
            "operations": {state.value: states.get(state.value, 0) for state in MarkState},
        }

    # -- the fence ----------------------------------------------------------------------------------

    def _fence(self, scope: str = "") -> StoredFence | None:
        execute = self._connection.execute
        if scope:
            row = execute("SELECT incarnation, log_index, scope FROM proxy_scopes WHERE scope = ?", (scope,)).fetchone()
        else:
            row = execute("SELECT incarnation, term, holder FROM proxy_fence").fetchone()
        if row is None:
            return None
        return StoredFence(self._resource, self._cluster, FencingToken(row[0], row[1]), row[2])

    def _pass(self, stored: StoredFence | None, sender: FenceHeaders, now_ns: int, *, strictly: bool) -> None:
        """Check the token and raise the fence.

        In observe mode, a stale token is counted instead of refused. Another cluster's token is refused in every mode.
        """
        known = stored or StoredFence(self._resource, self._cluster, FencingToken(0, 0), "")
        try:
            rises = check_fence(self._resource, known, sender.cluster, sender.token, sender.holder)
        except FenceError:
            if strictly or sender.cluster != self._cluster:
                raise
            self._connection.execute("UPDATE proxy SET would_reject = would_reject + 1")
            return
        if rises and sender.scope:
            self._connection.execute(
                "INSERT OR REPLACE INTO proxy_scopes VALUES (?, ?, ?)", (sender.scope, *sender.token)
            )
        elif rises:
            self._connection.execute(
                "INSERT OR REPLACE INTO proxy_fence VALUES (1, ?, ?, ?, ?)", (*sender.token, sender.holder, now_ns)
            )
