"""``fencepost scope``: shows which process holds each scope, and can make a holder resign."""

import asyncio

import click

from ....api.method import to_wire
from ....api.scopes import GetScope, ListScopes, ResignScope, Scope, WatchScope
from ....base.errors import FencepostError, Outcome, WrongState
from ....client.api import Client
from ....sources.guards import scripts
from ...app import Session, dry_run_option, subcommand
from ...output import Column

PAGE = 1000
WATCH_S = 5.0
_COLUMNS = ("scope", "state", "holder", Column.of("token"), "since=since_ns", "waiters")


@subcommand(
    "list",
    examples=("fencepost scope list", "fencepost scope list --prefix tenant- -o json"),
    help="List the scopes that are held or have a checkpoint.",
)
@click.option("--prefix", default="", help="Only scopes that start with this.")
async def list_scopes(session: Session, prefix: str) -> None:
    items: list[Scope] = []
    after = ""
    async with session.client(timeout_s=10) as client:
        while True:
            page = await client.ask(ListScopes(prefix, after, PAGE))
            items += page.scopes
            if not (after := page.next or ""):
                break
    session.render.show("ScopeList", {"items": items}, _COLUMNS, rows="items")


@subcommand(
    examples=("fencepost scope show scheduler", "fencepost scope show scheduler -o json"),
    help="Show a scope's holder, lease and queue.",
)
@click.argument("scope")
def show(session: Session, scope: str) -> None:
    def seconds(title: str, key: str) -> Column:
        return Column(title, lambda row: None if (value := getattr(row, key)) is None else f"{round(value, 1):g}s")

    lease = (seconds("ttl", "ttl_s"), seconds("expires in", "expires_in_s"), "checkpoint bytes=checkpoint_bytes")
    session.render.show("Scope", session.ask(GetScope(scope)), (*_COLUMNS, "queue", *lease))


@subcommand(
    examples=("fencepost scope watch scheduler", "fencepost scope watch scheduler -o jsonl"),
    help="Print a scope's holder whenever it changes, until interrupted. Quick successive changes may be merged.",
)
@click.argument("scope")
async def watch(session: Session, scope: str) -> None:
    async with session.client(timeout_s=10) as client:
        found: Scope = await client.ask(GetScope(scope))
        while True:
            session.render.follow("Scope", [{k: v for k, v in to_wire(found).items() if k != "queue"}], _COLUMNS)
            if session.render.closed:
                return
            found = await _next_holder(session, client, scope, found.token)


async def _next_holder(session: Session, client: Client, scope: str, token: str | None) -> Scope:
    while True:
        try:
            found = await client.ask(WatchScope(scope, token or "", timeout_s=WATCH_S), timeout_s=2 * WATCH_S)
        except FencepostError as error:
            if error.outcome is Outcome.REFUSED:
                raise
            session.render.warning(f"{error.message}; still watching")
            await asyncio.sleep(1)  # The call may fail at once, so this limits the rate of warnings.
        else:
            if found.token != token:
                return found


@subcommand(
    examples=("fencepost scope resign scheduler --dry-run", "fencepost scope resign scheduler"),
    help="Make the current holder give up SCOPE. The next in line starts once the holder has stopped or its lease has "
    "expired. The holder may campaign again.",
)
@click.argument("scope")
@dry_run_option
def resign(session: Session, scope: str, dry_run: bool) -> None:
    found = session.ask(GetScope(scope))
    holder, token = found.holder, found.token
    if token is None:
        raise WrongState(f"scope {scope!r} has no holder", next_step="fencepost scope list")
    if not dry_run:
        # Name the current holder's token, so that a retried request cannot make the next holder resign.
        session.ask(ResignScope(scope, token))
    line = f"{holder} {'would resign' if dry_run else 'is resigning'} from {scope} (token {token})"
    body = {"scope": scope, "holder": holder, "token": token, "dry_run": dry_run}
    session.render.show_text("ScopeResignation", body, [line])


@subcommand(
    examples=("fencepost scope script postgres", "fencepost scope script redis"),
    help="Print the token check for use from any language: SQL that installs fencepost_scopes.guard() in PostgreSQL, "
    "or Lua to put at the start of a Redis script.",
)
@click.argument("server", type=click.Choice(["postgres", "redis"]))
def script(session: Session, server: str) -> None:
    session.render.raw((scripts.POSTGRES if server == "postgres" else scripts.REDIS).encode().split(b"\n"))
