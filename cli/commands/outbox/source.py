"""``fencepost source init``."""

import os
import shlex
from pathlib import Path

import click

from ....base.errors import ConfigurationError
from ....base.settings import did_you_mean
from ....server.config.file import load
from ....sources.settings import create_table
from ...app import PATH, Session, subcommand


@subcommand(
    examples=("fencepost source init shop --config n1.toml", "fencepost source init shop --config n1.toml --sql"),
    help="Create the table fencepost_outbox in the database of [sources.NAME]. It adds what the tables of an "
    "older release lack, is safe to repeat, and needs no running node.",
)
@click.argument("name")
@click.option(
    "--config",
    "path",
    required=True,
    envvar="FENCEPOST_CONFIG",
    metavar="FILE",
    type=PATH,
    help="A node's TOML file, or the shared definitions.",
)
@click.option("--sql", is_flag=True, help="Print the SQL for a migration instead of connecting.")
@click.option(
    "--upgrade-from",
    type=click.Choice(["0.2", "0.3", "0.4", "0.5", "0.6"]),
    help="With --sql: print the SQL that brings the tables of this version up to date.",
)
@click.option(
    "--schema",
    "in_schema",
    default="",
    metavar="SCHEMA",
    help="Create it in this PostgreSQL schema, even if a later schema of the search_path has one.",
)
async def init(session: Session, name: str, path: Path, sql: bool, upgrade_from: str | None, in_schema: str) -> None:
    if sql and in_schema:
        raise click.UsageError("--sql takes no --schema: a migration uses the first schema of its own search_path")
    sources = load(path, or_shared=True).sources
    if name not in sources:
        raise ConfigurationError(
            f"{path} has no source {name!r}{did_you_mean(name, sources)}",
            next_step=f"add [sources.{name}] with kind, and url_env or path",
        )
    source = sources[name].resolved(os.environ)
    schema = source.schema()
    if upgrade_from and sql:
        schema = "".join(source.migration(to) for to in ("0.3", "0.5", "0.6", "0.7") if to > upgrade_from)
    result, lines = {"source": name, "executed": not sql, "sql": schema}, schema.splitlines()
    if not sql:
        location = await create_table(source, in_schema)
        result["table"] = location.table
        lines = [f"source {name}: the table {location.table} is ready"]
        if location.migrated:
            lines.append("Added the columns not_before, deadline and metadata.")
        if not location.complete:
            lines.append(
                "This role may not migrate the tables. Let their owner execute the output of --sql --upgrade-from 0.4"
            )
        if first := location.skipped_schema:
            lines.append(f"It existed already. For a separate table in {first}, add --schema {shlex.quote(first)}")
    session.render.show_text("SourceInit", result, lines)
