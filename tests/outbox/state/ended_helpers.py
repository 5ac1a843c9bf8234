"""Helpers that bring a command to its end, into the archive, and through a snapshot."""

from fencepost.outbox.state.invariants import check
from fencepost.outbox.state.machine import OutboxMachine
from fencepost.outbox.state.transitions import AttemptVerdict

from .script import Script


def at_level(level):
    script = Script()
    script.machine.level_raised(level, 0)
    script.activate(1, guarantee="keyed")
    return script


def attempt(script, name, verdict, error="HTTP 404"):
    command = script.machine.commands.get(name) or script.submit(name)
    script.dispatch((command, command.attempt + 1))
    script.outcome(command, command.attempt, verdict, error=error if verdict else "")


def archive(script, name):
    while name in script.machine.by_id:
        attempt(script, f"filler-{script.index}", AttemptVerdict.SUCCEEDED)


def restored(contents):
    machine = OutboxMachine()
    machine.restore(contents)
    check(machine)
    return machine
