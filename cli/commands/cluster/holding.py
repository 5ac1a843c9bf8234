"""The option ``--hold``, which a restore and a forced recovery share."""

from __future__ import annotations

import click

from ....base.holds import RELEASE, RELEASE_LEVEL

WITHOUT_HOLD = (
    "without --hold, the cluster takes over its databases as soon as it runs, even from a living cluster, "
    "and executes commands that have been cancelled since"
)

hold_option = click.option("--hold", is_flag=True, help="Execute and claim nothing until 'cluster release'.")


def release_commands(level: int) -> list[str]:
    upgrade = ["fencepost cluster upgrade"] if level < RELEASE_LEVEL else []
    return [*upgrade, f"{RELEASE} --dry-run", RELEASE]


def until_release(level: int) -> list[str]:
    lead = "The cluster executes nothing until you release it. Once it runs, repeat your recent cancellations. Then:"
    return [lead, *(f"  {line}" for line in release_commands(level))]
