"""The person whom an alarm calls, and who does only what it prints: with the command line, and SQL for refused rows."""

from __future__ import annotations

import json
import re
import time
from collections.abc import Callable
from subprocess import CompletedProcess
from typing import Any

from .databases import Database
from .forms import Form
from .judge import Judge
from .processes import Stuck
from .providers import Providers
from .rules import Exemption, Tables, Work

HANDLER_TIMEOUT_S = 8
NOTE = "--note=looked it up"
RESOLVED_AT_ONCE = 20

Command = dict[str, Any]
"""A command as the command line prints it."""


class Operator:
    def __init__(
        self, form: Form, database: Database, providers: Providers, judge: Judge, note: Callable[[str], None]
    ) -> None:
        self.decisions = 0
        self.expects_loss = False
        """Whether a restore or failover explains a loss. The operator repairs or accepts no other loss."""
        self._form, self._database, self._providers, self._judge, self._note = form, database, providers, judge, note
        self._in_doubt_since: dict[tuple[str, int], float] = {}
        self._lost_rows: set[str] = set()
        self._renewed: set[str] = set()
        """The renewals whose rows are lost but whose effects exist, according to the list of losses."""

    def attend(self, alarm: str) -> None:
        """Deal with what the alarm names, once the cause is repaired. Doing more would hide a missing alarm."""
        try:
            if self.expects_loss:
                self._repair_loss(alarm)
            if "--state in-doubt" in alarm:
                for command, work in self._list("in-doubt", RESOLVED_AT_ONCE):
                    self._resolve(command, work)
            if "--state dead" in alarm:
                self._redrive()
            if "behind the clock" in alarm:
                self.run("cluster", "step-down")
        except Stuck as error:  # There may be no leader yet. The alarm will call the operator again.
            self._note(f"the operator is interrupted: {error}")

    def wait_for_the_clock(self, alarm: str) -> bool:
        """If the alarm says that cluster time is ahead, stop all nodes for that long. Returns whether it does."""
        if ahead := re.search(r"cluster time is (\d+) s ahead", alarm):
            self._decide(f"stop the nodes for {ahead[1]} s")
            for name in self._form.node_hosts:
                self._form.processes.stop(name)
            self._form.processes.supervise(int(ahead[1]) + 1)
            self._form.start(*self._form.node_hosts)
        return bool(ahead)

    def run(self, *words: str, check: bool = False) -> CompletedProcess[str]:
        """Run a command that changes something. It may be refused, for example because a query has been quicker."""
        self._decide(" ".join(words))
        done = self._form.processes.run(*self._form.command_line(*words, timeout_s=20), check=check)
        self._note(done.stdout + done.stderr)
        return done

    def _decide(self, what: str) -> None:
        self.decisions += 1
        self._note(f"operator: {what}")

    def _list(self, state: str, limit: int = 10_000) -> list[tuple[Command, Work]]:
        commands = self._form.lines("command", "list", f"--state={state}", f"--limit={limit}")
        tables = self._database.tables()
        return [(command, _work(command, tables)) for command in commands]

    def _show(self, id: str) -> Command:
        return dict(json.loads(self._form.fencepost("-o", "json", "command", "show", id)))

    # -- commands in doubt and dead letters -----------------------------------------------------------

    def _resolve(self, command: Command, work: Work) -> None:
        id = command["id"]
        since = self._in_doubt_since.setdefault((id, command["attempt"]), time.monotonic())
        if self._providers.has_applied(work):
            self._resolve_as_done(id)
        elif time.monotonic() > since + HANDLER_TIMEOUT_S:  # Until then, a request may still arrive.
            refused = self.run("command", "resolve", id, "--as=failed", NOTE).returncode
            if not refused and work.effect == "charge" and command["cancel_asked_ns"]:
                self._judge.evidence.orders[work.ticket].found_unpaid = True

    def _resolve_as_done(self, id: str) -> None:
        self.run("command", "resolve", id, "--as=done", "--result=true", NOTE)

    def _redrive(self) -> None:
        """Redrive all dead letters at once, and then look at each one that is left."""
        dead = {command["id"]: work for command, work in self._list("dead")}
        for id in dead.keys() & self._lost_rows:
            self.run("command", "discard", id, check=True)
        for line in self.run("-o", "jsonl", "command", "redrive", "--all", "--yes").stdout.splitlines():
            if id := json.loads(line).get("id"):
                self._excuse_move(dead.get(id) or _work(self._show(id), self._database.tables()))
        for command, work in self._list("dead"):
            if self._providers.has_applied(work):  # The cluster redrove it, and was then restored.
                self._resolve_as_done(command["id"])
            elif self._is_unwanted(command, work):
                self.run("command", "discard", command["id"])
            else:
                self._excuse_move(work)
                self.run("command", "redrive", command["id"], "--not-applied")

    def _is_unwanted(self, command: Command, work: Work) -> bool:
        """Whether the command reports an ending that is out of date, or is a charge that the customer has cancelled."""
        if command["follows"]:
            return bool(self._show(command["follows"])["follow_ups"][-1]["id"] != command["id"])
        return work.effect == "charge" and self._judge.evidence.orders[work.ticket].cancel_requested

    def _excuse_move(self, work: Work) -> None:
        follow_up = [Work("charged", work.ticket)] if work.effect == "charge" else []
        self._judge.exempt(Exemption.REDRIVEN, [work, *follow_up])

    # -- a database or a log that has gone back -------------------------------------------------------

    def _repair_loss(self, alarm: str) -> None:
        """Execute the lost effects again, and cancel the commands whose orders no longer exist."""
        if "fencepost cluster losses" in alarm:
            losses, tables = self._form.lines("cluster", "losses"), self._database.tables()
            self._lost_rows |= {each["id"] for each in losses if each["row_lost"]}
            renewals = [each for each in losses if each["effect"] == "renew" and each["state"] == "succeeded"]
            self._renewed |= {each["id"] for each in renewals if each["lost"] == "row"}
            self._renewed -= {each["id"] for each in losses if each["lost"] == "effect"}
            redone = [each for each in losses if each["lost"] == "effect" and not each["row_lost"]]
            self._judge.exempt(Exemption.REDONE, (_work(each, tables) for each in redone))
        if "fencepost cluster redo db" in alarm:
            self.run("cluster", "redo", "db", check=True)
        if "fencepost cluster accept app" in alarm:
            self.run("cluster", "accept", "app", *["--cancel"] * ("--cancel" in alarm), check=True)
        if "refused row" in alarm:
            self._repair_refused_rows()

    def _repair_refused_rows(self) -> None:
        """Delete a row if it is the same work as the lost command and its effect exists. Otherwise give it a new id.

        Only a renewal is the same work, because a booking under a lost id belongs to a new order. The next row of a
        lane may be refused as soon as the row before it has been taken.
        """
        execute = self._database.execute
        while rows := execute("SELECT id, operation_id FROM fencepost_outbox WHERE error LIKE 'OPERATION_ID_REUSED%'"):
            for row, id in sorted(rows):
                if id in self._renewed:
                    self._decide(f"delete the refused row of {id}")
                    execute("DELETE FROM fencepost_outbox WHERE id = :row", row=row)
                else:
                    self._decide(f"give a refused row the id {id}-new")
                    rename = "UPDATE fencepost_outbox SET operation_id = :id, error = NULL WHERE id = :row"
                    execute(rename, id=f"{id}-new", row=row)
            self._form.processes.supervise(1)


def _work(command: Command, tables: Tables) -> Work:
    return tables.work(command["effect"], command["follows"] or command["id"])
