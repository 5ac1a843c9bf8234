"""``fencepost source init``."""

from __future__ import annotations

import os
from pathlib import Path

import click

from ...raft.core.errors import ConfigurationError
from ...resources.common.settings import did_you_mean
from ...runtime.config_file import load
from ...runtime.sources.settings import as_source
from ..app import PATH, Session, subcommand


@subcommand(
    examples=("fencepost source init shop --config n1.toml", "fencepost source init shop --config n1.toml --sql"),
    short_help="Create a source's outbox table.",
    help="Create the table fencepost_outbox in the database of [sources.NAME]. It is safe to repeat, and needs no "
    "running node.",
)
@click.argument("name")
@click.option(
    "--config", "path", required=True, envvar="FENCEPOST_CONFIG", metavar="FILE", type=PATH, help="A node's TOML file."
)
@click.option("--sql", is_flag=True, help="Print the SQL for a migration instead of connecting.")
async def init(session: Session, name: str, path: Path, sql: bool) -> None:
    sources = load(path).sources
    if name not in sources:
        raise ConfigurationError(
            f"{path} has no source {name!r}{did_you_mean(name, sources)}",
            next_step=f"add [sources.{name}] with kind, and url_env or path",
        )
    schema = sources[name].schema()
    if not sql:
        table = sources[name].connector(os.environ)()
        try:
            with as_source(name):
                await table.create()
        finally:
            await table.close()
    lines = schema.splitlines() if sql else [f"source {name}: the table fencepost_outbox is ready"]
    session.render.show_text("SourceInit", {"source": name, "executed": not sql, "sql": schema}, lines)
