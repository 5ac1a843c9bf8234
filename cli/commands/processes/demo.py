"""``fencepost demo``."""

import secrets
from pathlib import Path

import click

from ...app import PATH, Session, subcommand
lazy from ...demo.narrator import narrator_for
lazy from ...demo.run import run  # Lazy, so that --help does not load the test harness.


@subcommand(
    examples=("fencepost demo", "fencepost demo --scenario crash-loop --keep demo --seed 7"),
    help="Start real nodes and a SQLite ledger on this machine, submit payments, inject a fault, and verify from the "
    "files on disk that each payment took effect exactly once. Takes about 15 s. Exit code 8 if a check fails.",
)
@click.option("--nodes", type=click.Choice(["3", "5"]), default="3", show_default=True, help="How many nodes.")
@click.option(
    "--scenario",
    type=click.Choice(["stale-leader", "crash-loop", "partition", "rolling", "paused-holder"]),
    default="stale-leader",
    show_default=True,
    help="stale-leader: it freezes and wakes; crash-loop: kill -9; rolling: SIGTERM, one after the other; "
    "partition: the leader is cut off from its peers; paused-holder: a worker pauses past its lease on a scope.",
)
@click.option("--keep", type=PATH, metavar="DIR", help="Leave ledger, logs and settings in DIR.")
@click.option("--seed", type=click.IntRange(min=0), metavar="N", help="Repeat the payments of an earlier run.")
@click.option("--plain", is_flag=True, help="Disable the live display.")
@click.option(
    "--open", "show_page", is_flag=True, help="Print the URL of the live status page and open it in a browser."
)
async def demo(
    session: Session, nodes: str, scenario: str, keep: Path | None, seed: int | None, plain: bool, show_page: bool
) -> int:
    render = session.render
    chosen = seed if seed is not None else secrets.randbelow(10_000)
    return await run(render, narrator_for(render, plain), scenario, int(nodes), chosen, keep, show_page=show_page)
