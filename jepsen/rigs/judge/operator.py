"""The person whom an alarm calls, and who does only what it prints."""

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
from .rules import Exemption, Work

REQUEST_ARRIVES_WITHIN_S = 8
NOTE = "--note=looked it up"
RESOLVED_AT_ONCE = 20
SKIPPED_NUMBERS = 10_000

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

    def attend(self, alarm: str) -> None:
        """Deal with what the alarm names, once the cause is repaired. Doing more would hide a missing alarm."""
        try:
            if self.expects_loss:
                self._repair_loss(alarm)
            if "--state in-doubt" in alarm:
                in_doubt = self._list("in-doubt", RESOLVED_AT_ONCE)
                self._judge.expect_unfinished(work for _, work in in_doubt)
                for command, work in in_doubt:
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
        return [(command, self._judge.work(command, tables)) for command in commands]

    def _show(self, id: str) -> Command:
        return dict(json.loads(self._form.fencepost("-o", "json", "command", "show", id)))

    # -- commands in doubt and dead letters -----------------------------------------------------------

    def _resolve(self, command: Command, work: Work) -> None:
        id = command["id"]
        since = self._in_doubt_since.setdefault((id, command["attempt"]), time.monotonic())
        if self._providers.has_applied(work):
            self._resolve_as_done(id)
        elif time.monotonic() > since + REQUEST_ARRIVES_WITHIN_S:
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
        # An order that is placed while the redrive runs may wait for all these commands, so it must count as younger.
        began = time.time()
        printed = self.run("-o", "jsonl", "command", "redrive", "--all", "--yes").stdout
        for number, line in enumerate(printed.splitlines()):
            if id := json.loads(line).get("id"):
                work = dead.get(id) or self._judge.work(self._show(id), self._database.tables())
                self._excuse_move(work, began + number * 1e-6)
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

    def _excuse_move(self, work: Work, at: float | None = None) -> None:
        if "safe-defaults" not in self._form.processes.product.lacks:
            return  # A dead letter blocks its lane, and keeps its place there.
        follow_up = [Work("charged", work.ticket)] if work.effect == "charge" else []
        self._judge.exempt(Exemption.REDRIVEN, [work, *follow_up], at)

    # -- a database or a log that has gone back -------------------------------------------------------

    def _repair_loss(self, alarm: str) -> None:
        """Follow the runbook, with only those steps and options that the alarm prints."""

        def printed(*options: str) -> list[str]:
            return [option for option in options if option in alarm]

        if "fencepost cluster losses" in alarm:
            self._read_losses(self._form.lines("cluster", "losses", *printed("--details")))
        if "sequences" in alarm:
            self._decide("move the sequence of the orders")
            self._database.skip_numbers(SKIPPED_NUMBERS)
        if "fencepost cluster redo db" in alarm:
            self.run("cluster", "redo", "db", check=True)
        if "fencepost cluster accept app" in alarm:
            self.run("cluster", "accept", "app", *printed("--cancel", "--take-new-rows"), check=True)

    def _read_losses(self, losses: list[Command]) -> None:
        tables = self._database.tables()
        self._lost_rows |= {each["id"] for each in losses if each["row_lost"]}
        redone = [each for each in losses if each["lost"] == "effect" and not each["row_lost"]]
        self._judge.exempt(Exemption.REDONE, (self._judge.work(each, tables) for each in redone))
        for each in losses:
            may_be_paid = each["state"] == "succeeded" or each["may_have_been_applied"]
            if each["lost"] == "row" and each["effect"] == "charge" and may_be_paid and each.get("payload"):
                self._judge.evidence.named_to_operator.add(Work("charge", json.loads(each["payload"])["ticket"]))
