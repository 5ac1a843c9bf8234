"""The person whom an alarm calls. Each step is in the manual, or in a remedy that the check has printed."""

from __future__ import annotations

import json
import re
import time
from collections.abc import Callable
from contextlib import suppress

from ....api.commands import CommandSummary
from ....base.errors import FencepostError, WrongState
from ....transport.client.sync import SyncClient
from .databases import Database
from .forms import Form
from .judge import Judge
from .providers import Providers
from .rules import Exemption, Work

HANDLER_TIMEOUT_S = 8
NOTE = "looked it up"


class Operator:
    def __init__(
        self, form: Form, database: Database, providers: Providers, judge: Judge, note: Callable[[str], None]
    ) -> None:
        self.decisions = 0
        self.has_restored = False
        """Whether a restore explains a disagreement between the log and the database. No other is accepted."""
        self._form, self._database, self._providers, self._judge, self._note = form, database, providers, judge, note
        self._in_doubt_since: dict[tuple[str, int], float] = {}

    def attend(self, alarm: str) -> None:
        """Deal with what the alarm names, once the cause is repaired. Doing more would hide a missing alarm."""
        try:
            with SyncClient(self._form.endpoints(), timeout_s=10) as client:
                for command in list(client.commands(state="in-doubt")) if "--state in-doubt" in alarm else []:
                    with suppress(WrongState):  # A query has settled it meanwhile.
                        self._resolve(client, command)
                if "--state dead" in alarm:
                    self._redrive(client)
        except FencepostError as error:  # There may be no leader yet, or a command has moved on.
            self._note(f"the operator gets {error.code}: {error.message}")
        if "behind the clock" in alarm:
            self._run("cluster step-down")
        if self.has_restored:
            self._repair_rows()
            if remedy := re.search(r"fencepost (cluster accept \w+)", alarm):
                self._run(remedy[1])

    def wait_for_the_clock(self, alarm: str) -> bool:
        """If the alarm says that cluster time is ahead, stop all nodes for that long. Returns whether it does."""
        if ahead := re.search(r"cluster time is (\d+) s ahead", alarm):
            self._decide(f"stop the nodes for {ahead[1]} s")
            for name in self._form.node_hosts:
                self._form.processes.stop(name)
            self._form.processes.supervise(int(ahead[1]) + 1)
            self._form.start(*self._form.node_hosts)
        return bool(ahead)

    def _run(self, command: str) -> None:
        self._decide(command)
        done = self._form.processes.run(*self._form.command_line(*command.split()), check=False)
        self._note(done.stdout + done.stderr)

    def _decide(self, what: str) -> None:
        self.decisions += 1
        self._note(f"operator: {what}")

    def _work(self, client: SyncClient, id: str) -> Work:
        command = client.get(id)
        number = int((command.follows or id).split("-")[1])
        if command.effect == "book":
            [(number,)] = self._database.execute("SELECT ticket FROM orders WHERE id = :id", id=number)
        return Work(command.effect, number)

    def _is_cancelled(self, work: Work) -> bool:
        return work.effect == "charge" and self._judge.evidence.orders[work.ticket].cancel_requested

    def _resolve(self, client: SyncClient, command: CommandSummary) -> None:
        work = self._work(client, command.id)
        since = self._in_doubt_since.setdefault((command.id, command.attempt), time.monotonic())
        if self._providers.has_applied(work):
            client.resolve(command.id, "done", result="true", note=NOTE)
            self._decide(f"resolve {work} as done")
        elif time.monotonic() > since + HANDLER_TIMEOUT_S:  # Until then, a request may still arrive.
            self._decide(f"resolve {work} as failed")
            was_cancelled = client.get(command.id).cancel_asked_ns
            client.resolve(command.id, "failed", note=NOTE)
            if was_cancelled:
                self._judge.evidence.orders[work.ticket].found_unpaid = True

    def _redrive(self, client: SyncClient) -> None:
        """Redrive all dead letters at once, and then look at each one that is left."""
        self._decide("redrive --all")
        words = self._form.command_line("-o", "jsonl", "command", "redrive", "--all", "--yes")
        for line in self._form.processes.run(*words, check=False).stdout.splitlines():
            if id := json.loads(line).get("id"):
                self._moves(self._work(client, id))
        for command in list(client.commands(state="dead")):
            work, detail = self._work(client, command.id), client.get(command.id)
            if self._providers.has_applied(work):  # The cluster redrove it, and was then restored.
                self._decide(f"resolve {work} as done")
                client.resolve(command.id, "done", result="true", note=NOTE)
            elif self._is_cancelled(work) or (
                detail.follows and client.get(detail.follows).follow_ups[-1].id != detail.id
            ):
                self._decide(f"discard {work}")
                client.discard(command.id)
            else:
                self._decide(f"redrive {work}")
                self._moves(work)
                client.redrive(command.id, not_applied=True)

    def _moves(self, work: Work) -> None:
        follow_up = [Work("charged", work.ticket)] if work.effect == "charge" else []
        self._judge.exempt(Exemption.REDRIVEN, [work, *follow_up])

    def _repair_rows(self) -> None:
        """A refused row is a new order's booking, which needs a new id, or it has come back with the database."""
        refused = self._database.execute("SELECT id, operation_id FROM fencepost_outbox WHERE error IS NOT NULL")
        evidence = self._judge.read()
        new = {f"book-{evidence.rows[work.ticket].id}" for work in evidence.unfinished() if work.effect == "book"}
        for row, id in refused:
            self._decide(f"{'rename' if id in new else 'delete'} the row of {id}")
            rename = "UPDATE fencepost_outbox SET operation_id = operation_id || '-new', error = NULL"
            self._database.execute(f"{rename if id in new else 'DELETE FROM fencepost_outbox'} WHERE id = :id", id=row)
