"""The files of a finished demo: the payments database, the nodes' logs and the client's journal."""

import json
import sqlite3
from contextlib import closing
from dataclasses import dataclass
from pathlib import Path
from typing import Any
from urllib.parse import quote

from ...base.errors import CheckFailed
from ...outbox.state.machine import OutboxMachine
from ...raft.core.entry import Entry, EntryKind
from ...resources.common.ledger.audit import read_ledger
from ...resources.common.ledger.records import Ledger
from ...storage.log.recovery import Recovered
from ...storage.reader import read_log
from ...testing.cluster.local import read_log_lines
from .payments import JOURNAL_FILE, LEDGER_FILE, Payment


@dataclass(frozen=True, slots=True)
class Evidence:
    submitted: list[Payment]
    answers: dict[str, str]
    """The state that the client was told for each payment, by operation id."""
    errors: dict[str, str]
    expectations: list[dict[str, Any]]
    """The checks that the scenario has asked to be made on the files after the run."""
    exit_codes: list[tuple[str, int]]
    """The exit code of each node that got SIGTERM."""
    ledger: Ledger
    entries: list[Payment]
    """The rows of the application's own table."""
    logs: dict[str, Recovered]
    node_logs: dict[str, list[dict[str, Any]]]

    @classmethod
    def read(cls, folder: Path, nodes: tuple[str, ...]) -> Evidence:
        """Read everything. Raises CheckFailed, StorageCorrupt or StorageError; writes nothing."""
        rows = [json.loads(line) for line in (folder / JOURNAL_FILE).read_text(encoding="utf-8").splitlines()]
        return cls(
            submitted=[
                Payment(row["operation_id"], row["account"], row["cents"], row["memo"])
                for row in rows
                if row["kind"] == "submit"
            ],
            answers={row["operation_id"]: row["state"] for row in rows if row["kind"] == "answer"},
            errors={row["operation_id"]: row["code"] for row in rows if row["kind"] == "error"},
            expectations=[row for row in rows if row["kind"] not in ("submit", "answer", "error", "stopped")],
            exit_codes=[(row["node"], row["code"]) for row in rows if row["kind"] == "stopped"],
            ledger=read_ledger(folder / LEDGER_FILE),
            entries=_read_entries(folder / LEDGER_FILE),
            logs={node: _read_log(folder / node) for node in nodes},
            node_logs={node: read_log_lines(folder / f"{node}.log") for node in nodes},
        )


def _read_log(path: Path) -> Recovered:
    log = read_log(path)
    if not log.last_index:
        raise CheckFailed(f"the log in {path} is empty")
    return log


def _read_entries(path: Path) -> list[Payment]:
    try:
        with closing(sqlite3.connect(f"file:{quote(str(path.absolute()))}?mode=ro", uri=True)) as connection:
            rows = connection.execute("SELECT payment, account, cents, memo FROM entries ORDER BY rowid").fetchall()
    except sqlite3.Error as error:
        raise CheckFailed(f"{path} cannot be read: {error}") from error
    return [Payment(*row) for row in rows]


def replay(entries: list[Entry]) -> OutboxMachine:
    """Rebuild the outbox by applying the log entries. Raises CheckFailed if an entry is missing."""
    machine = OutboxMachine()
    for index, entry in enumerate(entries, 1):
        if entry.index != index:
            raise CheckFailed(f"no log holds entry {index} any more, and entry {entry.index} cannot be replayed")
        if entry.kind == EntryKind.OUTBOX:
            machine.apply(entry)
    return machine
