"""Compares the commands in the log with what a resource did. The demo, cluster runs and end-to-end tests all use it.

Each function yields one message for each problem. ``commands`` are the committed commands, by operation id. A command
that has not succeeded may or may not have taken effect, so callers that expect all to succeed check that themselves.
"""

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping

from ...outbox.state.command_state import CommandState
from ...outbox.state.record import CommandRecord
from ...resources.common.ledger.records import AcceptedOperation, Ledger


def audit(commands: Mapping[str, CommandRecord], ledger: Ledger, effects: Iterable[str]) -> Iterator[str]:
    """Compare the commands with a fenced resource's effects, and with the ids and results in its ledger."""
    yield from compare_effects(commands, effects)
    yield from compare_commands(commands, ledger)
    yield from compare_results(commands, ledger)


def compare_effects(commands: Mapping[str, CommandRecord], effects: Iterable[str]) -> Iterator[str]:
    """Check that only committed commands took effect, each at most once, and exactly once if it succeeded.

    ``effects`` has one operation id for each effect. It comes from the application's records, not from the ledger.
    """
    counts = Counter(effects)
    for name, command in commands.items():
        count = counts.pop(name, 0)
        if count > 1 or (count == 0 and command.state is CommandState.SUCCEEDED):
            yield f"{name} took effect {count} times"
    for name in counts:
        yield f"{name} took effect, but no such command is committed"


def compare_commands(commands: Mapping[str, CommandRecord], ledger: Ledger) -> Iterator[str]:
    """Check that the resource's ledger has every command that succeeded, and has only committed commands."""
    for row in ledger.operations:
        name = row.operation_id
        command = commands.get(name)
        if command is None:
            yield f"the ledger accepted {name} under {row.token}, but no such command is committed"
        elif not _same_command(command, row):
            yield f"{name}: log and ledger hold different commands (index {command.index} and {row.log_index})"
    accepted = {row.operation_id for row in ledger.operations}
    for name, command in commands.items():
        if command.state is CommandState.SUCCEEDED and name not in accepted:
            yield f"{name} succeeded according to the log, but the ledger never accepted it"


def _same_command(command: CommandRecord, row: AcceptedOperation) -> bool:
    # After a restore of the cluster, a resubmitted command gets a new log index. The resource's ledger still has the
    # command's old index.
    restored = command.token is not None and command.token.incarnation > row.token.incarnation
    return (row.digest, row.effect) == (command.digest, command.effect) and (restored or row.log_index == command.index)


def compare_results(commands: Mapping[str, CommandRecord], ledger: Ledger) -> Iterator[str]:
    """A command that succeeded has the same result in the log and in the ledger."""
    for row in ledger.operations:
        command = commands.get(row.operation_id)
        if command is not None and command.state is CommandState.SUCCEEDED and command.result != row.result:
            yield f"{row.operation_id}: the result is {command.result!r} in the log and {row.result!r} in the ledger"
