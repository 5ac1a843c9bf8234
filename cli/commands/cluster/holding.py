"""What a restore and a forced recovery say about the hold that follows them."""

import click

from ....base.holds import RELEASE

hold_option = click.option(
    "--hold", is_flag=True, help="Execute and claim nothing until 'cluster release'. This is so without the option too."
)


RELEASE_COMMANDS = (f"{RELEASE} --dry-run", RELEASE)


def until_release() -> list[str]:
    lead = "The cluster executes nothing until you release it. Once it runs, repeat your recent cancellations. Then:"
    return [lead, *(f"  {line}" for line in RELEASE_COMMANDS)]
