"""``fencepost definitions``: the nodes' shared file, from an outbox."""

import sys
import tomllib
from contextlib import redirect_stdout
from pathlib import Path
from urllib.parse import urlsplit

import click

from ....base.errors import CheckFailed, ConfigurationError
from ....base.settings import read_file_text, toml_value
from ....resources.common.shared_settings import parse_http_url
from ....server.config.cluster_files import replace_files
from ....server.config.file import problems_of_definitions
from ....transport.address import is_loopback
from ...app import PATH, Session, UsageProblem, subcommand
lazy from ....application.shared_file import differences, tables_of, toml_lines
lazy from ....application.web_servers import loading_for_a_tool
lazy from ....application.worker.app import VARIABLE
lazy from ....application.worker.serving import load_outbox


@subcommand(
    examples=(
        "fencepost definitions shop.effects:outbox --service http://127.0.0.1:7300",
        "fencepost definitions shop.effects:outbox --service https://workers.internal --set shop.concurrency=4",
    ),
    help="Print the TOML that nodes need to execute an Outbox through workers: its sources, resources, effects, "
    "retries, follow-ups and deliveries. With --out, write the file that node.definitions names. "
    "What it cannot express is reported. It reads no secret and connects to nothing.",
)
@click.argument("target", metavar="MODULE:OUTBOX")
@click.option(
    "--service",
    required=True,
    metavar="URL",
    help="Where the workers, or their load balancer, listen.",
)
@click.option(
    "--secret-env",
    metavar="NAME",
    help="The nodes' variable with the workers' secret. Default: FENCEPOST_WORKER_SECRET, or none on loopback.",
)
@click.option("--secret-file", metavar="FILE", help="The nodes' file with that secret, instead.")
@click.option(
    "--batch-limit",
    type=int,
    metavar="N",
    help="The most commands in one call, except for naked resources and databases.",
)
@click.option("--set", "overrides", multiple=True, metavar="RESOURCE.KEY=VALUE", help="Set any key of one resource.")
@click.option("--out", metavar="FILE", type=PATH, help="Replace FILE atomically. An error leaves it as it was.")
@click.option("--check", metavar="FILE", type=PATH, help="Compare with FILE instead; exit with 8 if it differs.")
def definitions(
    session: Session,
    target: str,
    service: str,
    secret_env: str | None,
    secret_file: str | None,
    batch_limit: int | None,
    overrides: tuple[str, ...],
    out: Path | None,
    check: Path | None,
) -> None:
    if out and check:
        raise UsageProblem("give either --out or --check")
    try:
        host = urlsplit(parse_http_url(service, with_path=True)).hostname
    except ValueError as error:
        raise UsageProblem(f"--service: {error}") from None
    session.log_to_stderr("warning")
    with loading_for_a_tool(), redirect_stdout(sys.stderr):  # What the module prints must not end up in the file.
        outbox = load_outbox(target, needs_handlers=False)
    if not (secret_env or secret_file or is_loopback(f"[{host}]:80")):
        secret_env = VARIABLE
    common = {"url": service, "secret_env": secret_env, "secret_file": secret_file, "batch_limit": batch_limit}
    tables, left_out = tables_of(outbox, {key: value for key, value in common.items() if value is not None})
    for override in overrides:
        dotted, equals, value = override.partition("=")
        name, _, key = dotted.rpartition(".")
        if not equals or name not in tables.get("resources", {}):
            raise UsageProblem(f"--set {dotted}: write RESOURCE.KEY=VALUE with a resource of the outbox")
        tables["resources"][name][key] = toml_value(value)
    if problems := problems_of_definitions(tables):
        raise ConfigurationError(f"{target} cannot be written as a file", tried=problems)
    for sentence in left_out:
        session.render.warning(f"left out: {sentence}")
    if check is None:
        lines = [f"# Written by `fencepost definitions {target}`. Change the module, not this file."]
        lines.append("# A relative path starts at the folder of this file.")
        lines += [*(f"# Left out: {sentence}." for sentence in left_out), *toml_lines(tables)]
        text = "\n".join(lines) + "\n"
        if out is not None:
            replace_files({out: text}, new_mode=0o666)
        session.render.show_text(
            "Definitions", {"toml": text, "left_out": left_out}, [f"wrote {out}"] if out else lines
        )
        return
    try:
        found = list(differences(tomllib.loads(read_file_text(check)), tables))
    except ValueError as error:
        found = [str(error)]
    if found:
        step = f"repeat this with --out {check} in place of --check, and reload the nodes"
        raise CheckFailed(f"{check} differs from {target}", tried=found, next_step=step)
    session.render.show_text("DefinitionsCheck", {"file": str(check), "ok": True}, [f"{check}: ok"])
