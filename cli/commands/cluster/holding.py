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


def confirm_restore_without_hold(*, stdin_is_backup: bool) -> None:
    """Ask a person at a terminal, and let a script go on. Raises Abort on "no"."""
    if sys.stderr is None or not sys.stderr.isatty():
        return  # A program that captures the question would wait for ever.
    question = f"{WITHOUT_HOLD[0].upper()}{WITHOUT_HOLD[1:]}. Restore anyway"
    if at_terminal():
        confirm(question)
    elif stdin_is_backup and _is_typed_in_a_pipeline():
        with open("/dev/tty", encoding="utf-8", errors="replace") as terminal:
            click.echo(f"{question}? [y/N]: ", err=True, nl=False)
            if terminal.readline().strip().lower() not in ("y", "yes"):
                raise click.Abort


def _is_typed_in_a_pipeline() -> bool:
    """Whether the output goes to the terminal too, and this process may read from it."""
    with suppress(OSError):
        return os.isatty(1) and os.tcgetpgrp(2) == os.getpgrp()
    return False


def release_commands(level: int) -> list[str]:
    upgrade = ["fencepost cluster upgrade"] if level < RELEASE_LEVEL else []
    return [*upgrade, f"{RELEASE} --dry-run", RELEASE]


def until_release(level: int) -> list[str]:
    lead = "The cluster executes nothing until you release it. Once it runs, repeat your recent cancellations. Then:"
    return [lead, *(f"  {line}" for line in release_commands(level))]
