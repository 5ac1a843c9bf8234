"""Decides whether a demo run was correct, using only the files on disk."""

from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass

from ...base.token import FencingToken
from ...outbox.state.command_state import CommandState
from ...outbox.state.machine import OutboxMachine
from ...resources.common.ledger.audit import check_ledger
from ...testing.cluster.audit import audit
from ...testing.cluster.logs import committed_entries
from .evidence import Evidence, replay


@dataclass(frozen=True, slots=True)
class Assertion:
    """A statement about the run, which holds if there are no ``problems``."""

    claim: str
    problems: list[str]

    @property
    def holds(self) -> bool:
        return not self.problems


def prove(evidence: Evidence) -> list[Assertion]:
    """Check everything that the scenario promises."""
    entries, disagreements = committed_entries(evidence.logs)
    machine = replay(entries)
    return [
        _exactly_once(evidence),
        *(EXPECTATIONS[row["kind"]](evidence, machine, row) for row in evidence.expectations),
        _tokens(evidence),
        _log_and_ledger(evidence, machine),
        Assertion(f"the {len(evidence.logs)} logs agree on all {len(entries)} committed entries", disagreements),
        _money(evidence),
        _stopped(evidence),
    ]


def money(cents: int) -> str:
    return f"{cents // 100:,}.{cents % 100:02}"


# -- always -----------------------------------------------------------------------------------------


def _exactly_once(evidence: Evidence) -> Assertion:
    """Check that each payment was applied once. This reads the application's own table, not fencepost's records."""
    counts = Counter(entry.operation_id for entry in evidence.entries)
    by_id = {entry.operation_id: entry for entry in evidence.entries}
    problems = []
    for payment in evidence.submitted:
        count = counts.pop(payment.operation_id, 0)
        answer = evidence.answers.get(payment.operation_id) or evidence.errors.get(payment.operation_id, "no answer")
        if count != 1:
            problems.append(f"{payment.operation_id} took effect {count} times (its client received: {answer})")
        elif by_id[payment.operation_id] != payment:
            stored = by_id[payment.operation_id]
            problems.append(f"{payment.operation_id} was submitted as {payment[1:]} but stored as {stored[1:]}")
        if answer != CommandState.SUCCEEDED:
            problems.append(f"{payment.operation_id}: its client received {answer}")
    problems += [f"{payment!r} is in the ledger but was never submitted" for payment in counts]
    number = len(evidence.submitted)
    return Assertion(f"{number} payments submitted, and each took effect exactly once (guarantee: fenced)", problems)


def _tokens(evidence: Evidence) -> Assertion:
    counts = Counter(operation.token for operation in evidence.ledger.operations)
    shares = ", ".join(f"{count} under {token}" for token, count in sorted(counts.items()))
    return Assertion(f"no lower token was accepted after a higher one: {shares}", check_ledger(evidence.ledger))


def _log_and_ledger(evidence: Evidence, machine: OutboxMachine) -> Assertion:
    problems = [
        f"{name} is {command.state.value} in the log: {command.error or 'without a reason'}"
        for name, command in machine.commands.items()
        if command.state is not CommandState.SUCCEEDED
    ]
    problems += audit(machine.commands, evidence.ledger, (entry.operation_id for entry in evidence.entries))
    number = len(machine.commands)
    return Assertion(f"log and ledger agree: {number} commands committed, the same {number} accepted", problems)


def _money(evidence: Evidence) -> Assertion:
    wanted: Counter[str] = Counter()
    found: Counter[str] = Counter()
    for payment in evidence.submitted:
        wanted[payment.account] += payment.cents
    for entry in evidence.entries:
        found[entry.account] += entry.cents
    problems = [
        f"{account}: {money(wanted[account])} were submitted and {money(found[account])} are in the ledger"
        for account in sorted(wanted | found)
        if wanted[account] != found[account]
    ]
    return Assertion(f"every account is right to the cent: {money(wanted.total())} in all", problems)


def _stopped(evidence: Evidence) -> Assertion:
    codes = evidence.exit_codes
    problems = [f"{node} exited with {code}" for node, code in codes if code != 0]
    return Assertion(f"{len(codes)} graceful shutdowns, each with exit code 0", problems)


# -- per scenario -----------------------------------------------------------------------------------


def _late_write(evidence: Evidence, machine: OutboxMachine, row: dict[str, str]) -> Assertion:
    """Check that the frozen leader really attempted its write after it woke, and that the write was refused."""
    name, node = row["operation_id"], row["node"]
    operation = machine.commands.get(name)
    tried_under = {
        step.token for step in operation.history if step.state == CommandState.DISPATCHED and step.token
    } if operation is not None else set()  # fmt: skip
    refused = [
        refusal
        for refusal in evidence.ledger.refusals
        if name in refusal.operations and refusal.holder.startswith(f"{node}/") and refusal.reason == "STALE_LEADER"
    ]
    problems = []
    if not refused:
        problems.append(
            f"not shown: {node} was frozen while executing {name}, and the ledger has no record of refusing it; "
            "the late write either never arrived or was accepted"
        )
    for refusal in refused:
        if refusal.token >= refusal.stored:
            problems.append(f"the ledger refused {refusal.token} while its fence was at {refusal.stored}")
        if refusal.token not in tried_under:
            problems.append(f"{name} was refused under {refusal.token}; the log has no attempt with that token")
        if not _logged_refusal(evidence, node, refusal.token):
            problems.append(f"{node} never logged that {refusal.token} was refused")
    seen = f" ({refused[0].token}, and the fence was at {refused[0].stored})" if refused else ""
    return Assertion(f"{node}'s late write of {name} arrived and was refused{seen}", problems)


def _logged_refusal(evidence: Evidence, node: str, token: FencingToken) -> bool:
    return any(
        line.get("event") == "refused at the fence" and line.get("token") == str(token)
        for line in evidence.node_logs[node]
    )


def _recognised(evidence: Evidence, machine: OutboxMachine, row: dict[str, str]) -> Assertion:
    """Check that the next leader retried a payment whose first attempt was applied but had no committed outcome."""
    name = row["operation_id"]
    operation = machine.commands.get(name)
    accepted = next((each for each in evidence.ledger.operations if each.operation_id == name), None)
    problems = []
    if operation is None or accepted is None:
        problems.append(f"not shown: {name} is not in the log, or not in the ledger")
    elif operation.token is None or operation.token <= accepted.token:
        problems.append(
            f"not shown: {name} was done under {accepted.token} and recorded as done under {operation.token}; "
            "no later leader tried it again"
        )
    seen = f" (done under {accepted.token}, tried again under {operation.token})" if operation and accepted else ""
    return Assertion(f"{name} was retried and recognised as a duplicate{seen}", problems)


def _tried_again(evidence: Evidence, machine: OutboxMachine, row: dict[str, str]) -> Assertion:
    """Check that the next leader executed a payment which the killed leader had not yet applied."""
    name = row["operation_id"]
    operation = machine.commands.get(name)
    accepted = next((each for each in evidence.ledger.operations if each.operation_id == name), None)
    attempts = operation.attempt if operation is not None else 0
    problems = []
    if accepted is None or attempts < 2:
        problems.append(f"not shown: {name} has {attempts} attempt(s) in the log, and should have had a second one")
    return Assertion(f"{name} was interrupted by a crash and executed by a later leader (attempt {attempts})", problems)


EXPECTATIONS: dict[str, Callable[[Evidence, OutboxMachine, dict[str, str]], Assertion]] = {
    "late-write": _late_write,
    "recognised": _recognised,
    "tried-again": _tried_again,
}
