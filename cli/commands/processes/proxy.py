"""``fencepost proxy``: an HTTP proxy that checks fencing tokens for an API that cannot check them itself."""

import os
from pathlib import Path

import click

from ...app import PATH, Session, start_wait, subcommand
lazy from ....server.process.starting import Patience
lazy from ....server.proxy.serving import rehearse, run_proxy
lazy from ....server.proxy.settings import load_proxy


@subcommand(
    examples=("fencepost proxy --config proxy.toml", "fencepost proxy --config proxy.toml --check"),
    help="Run a proxy in front of an HTTP API that cannot compare tokens. It compares the token, recognises the "
    "operation id and records the request in one durable step, then sends it; a repeat gets the first "
    "answer. Runs until SIGINT or SIGTERM. Run one process per API, and let nothing bypass it.",
    handles_hangup=True,
)
@click.option(
    "--config",
    "path",
    required=True,
    metavar="FILE",
    type=PATH,
    help="A TOML file with a table [proxy].",
)
@click.option("--check", is_flag=True, help="Validate the file and exit.")
@start_wait
async def proxy(session: Session, path: Path, check: bool, start_wait_s: float | None) -> int:
    settings = load_proxy(path, os.environ, with_secret=check)
    if check:
        await rehearse(settings)
        session.render.line(f"{path}: ok")
        return 0
    session.log_to_stderr(settings.log_level, server=True)
    patience = Patience(start_wait_s)
    settings = await patience.retry(lambda: load_proxy(path, os.environ), secrets_of=settings)
    return await run_proxy(settings, os.environ, patience)
