"""The option ``--hold``, which a restore and a forced recovery share."""

from __future__ import annotations

import os
import sys
from contextlib import suppress

import click

from ....base.holds import RELEASE, RELEASE_LEVEL
from ...app import at_terminal, confirm

WITHOUT_HOLD = (
    "without --hold, the cluster takes over its databases as soon as it runs, even from a living cluster, "
    "and executes commands that have been cancelled since"
)

hold_option = click.option("--hold", is_flag=True, help="Execute and claim nothing until 'cluster release'.")


def confirm_without_hold(action: str, *, stdin_is_data: bool) -> None:
    """Ask a person at a terminal, and let a script go on. Raises Abort on "no"."""
    question = f"{WITHOUT_HOLD[0].upper()}{WITHOUT_HOLD[1:]}. {action} anyway"
    if at_terminal():
        confirm(question)
    elif stdin_is_data and _is_typed_in_a_pipeline():
        with open("/dev/tty", encoding="utf-8", errors="replace") as terminal:
            click.echo(f"{question}? [y/N]: ", err=True, nl=False)
            if terminal.readline().strip().lower() not in ("y", "yes"):
                raise click.Abort


def _is_typed_in_a_pipeline() -> bool:
    """Whether both outputs go to the terminal, and this process may read from it."""
    with suppress(OSError):
        return sys.stdout.isatty() and sys.stderr.isatty() and os.tcgetpgrp(sys.stderr.fileno()) == os.getpgrp()
    return False


def release_commands(level: int) -> list[str]:
    upgrade = ["fencepost cluster upgrade"] if level < RELEASE_LEVEL else []
    return [*upgrade, f"{RELEASE} --dry-run", RELEASE]


def until_release(level: int) -> list[str]:
    lead = "The cluster executes nothing until you release it. Once it runs, repeat your recent cancellations. Then:"
    return [lead, *(f"  {line}" for line in release_commands(level))]
