"""``fencepost worker``: serves an outbox's handlers to a cluster."""

import click

from ....base.settings import parse_address
from ....server.process.telemetry import exporting_spans
from ...app import Session, run_async, start_wait, subcommand
lazy from ....application.worker.serving import load_outbox, run_worker


@subcommand(
    examples=("fencepost worker shop.effects:outbox", "fencepost worker shop.effects:outbox --listen 127.0.0.1:7301"),
    help="Serve the handlers of an Outbox, which a cluster calls through resources of kind service. To serve "
    "other users or machines, it needs a secret in FENCEPOST_WORKER_SECRET, or in the file that "
    "FENCEPOST_WORKER_SECRET_FILE names, or --insecure. Django is set up first if DJANGO_SETTINGS_MODULE is set. On "
    "SIGINT or SIGTERM, it finishes the running calls and exits.",
)
@click.argument("target", metavar="MODULE:OUTBOX")
@click.option(
    "--listen",
    default="127.0.0.1:7300",
    show_default=True,
    metavar="HOST:PORT",
    type=parse_address,
    help="The address to listen on.",
)
@click.option("--uvloop", is_flag=True, help="Run on uvloop, which is faster but lacks some functions of asyncio.")
@start_wait
def worker(session: Session, target: str, listen: str, uvloop: bool, start_wait_s: float | None) -> int:
    session.log_to_stderr("info", server=True)
    # Load the user's module before the event loop starts, because Django refuses queries on a running loop.
    outbox = load_outbox(target)
    with exporting_spans():
        return run_async(
            lambda: run_worker(outbox, listen, start_wait_s, insecure=session.says_insecure), on_uvloop=uvloop
        )
