"""The option ``--hold``, which a restore and a forced recovery share."""

from __future__ import annotations

import os
from contextlib import suppress

import click

from ....base.holds import RELEASE, RELEASE_LEVEL

WITHOUT_HOLD = (
    "without --hold, the cluster takes over its databases as soon as it runs, even from a living cluster, "
    "and executes commands that have been cancelled since"
)

hold_option = click.option("--hold", is_flag=True, help="Execute and claim nothing until 'cluster release'.")


def confirm_restore_without_hold() -> None:
    """Ask a person who has typed the command, and let a script go on. Raises Abort on "no"."""
    if _is_typed():
        with open("/dev/tty", encoding="utf-8", errors="replace") as terminal:  # Standard input may be the backup.
            click.echo("Restore anyway? [y/N]: ", err=True, nl=False)
            if terminal.readline().strip().lower() not in ("y", "yes"):
                raise click.Abort


def _is_typed() -> bool:
    """Whether an interactive shell runs this process as its foreground job, and shows its messages.

    A script that was started at a terminal has that terminal too. But its commands stay in its own process group,
    whereas an interactive shell makes a new group for each line. sudo also makes one, even for a script.
    """
    with suppress(OSError):
        parent = os.getppid()
        is_job = os.getpgid(parent) != os.getpgrp() and os.getsid(parent) == os.getsid(0)
        return is_job and os.tcgetpgrp(2) == os.getpgrp() and "restore" not in os.environ.get("SUDO_COMMAND", "")
    return False


def release_commands(level: int) -> list[str]:
    upgrade = ["fencepost cluster upgrade"] if level < RELEASE_LEVEL else []
    return [*upgrade, f"{RELEASE} --dry-run", RELEASE]


def until_release(level: int) -> list[str]:
    lead = "The cluster executes nothing until you release it. Once it runs, repeat your recent cancellations. Then:"
    return [lead, *(f"  {line}" for line in release_commands(level))]
