"""``fencepost cert init|issue|renew|show``: certificates from the cluster's own CA. No cluster is contacted."""

import os
import time
from collections.abc import Iterable
from pathlib import Path

import click

from ....base.errors import CommandInvalid
from ....base.principal import PEER, parse_roles
from ....base.settings import parse_name
from ....server.config.cluster_files import TLS_FOLDER, first_certificates, replace_files, write_new
from ....transport.address import host_of
from ...app import PATH, Session, UsageProblem, subcommand
from ...output import Column, Columns
from ..cluster.init import about_certificates, parse_nodes
lazy from ....server.config.certificates import AUTHORITY_DAYS, CERTIFICATE_DAYS, Authority, describe, describe_all

folder_option = click.option(
    "--dir", "folder", metavar="DIR", type=PATH, help="The authority's directory. Default: that of --ca, or tls."
)
_days = click.option(
    "--days", metavar="N", type=click.IntRange(1, 36_500), help="Validity. Default: 365, and 3650 for an authority."
)
_hosts = click.option(
    "--host", "hosts", multiple=True, metavar="HOST", help="Add a name or IP address at which clients reach the node."
)


@subcommand(
    examples=(
        "fencepost cert init --nodes n1=10.0.0.1:7001,n2=10.0.0.2:7001,n3=10.0.0.3:7001 --dir three",
        "fencepost cert init --nodes n1=n1.example.com:7001 --dir single",
    ),
    help="Create an authority, a certificate for each node, and one for an administrator. `cluster init` does this by "
    "itself; use it for embedded nodes, or to give a running cluster TLS. Nothing is overwritten.",
)
@click.option("--nodes", required=True, metavar="ID=HOST:PORT,…", help="The nodes and their peer addresses.")
@folder_option
def init(session: Session, nodes: str, folder: Path | None) -> None:
    folder = folder or _default_folder(session)
    files = first_certificates(folder, {node: host_of(peer) for node, peer in parse_nodes(nodes, tls=True).items()})
    write_new(folder, files)
    session.render.notice(about_certificates(folder))
    _show(session, [path for path in files if path.suffix == ".crt"])


@subcommand(
    examples=(
        "fencepost cert issue shop --role read --role 'submit:ledger*'",
        "fencepost cert issue n4 --role peer --host n4.example.com",
    ),
    help="Write NAME.crt and NAME.key for a client, or for the node NAME. The name ca creates the authority.",
)
@click.argument("name")
@click.option(
    "--role", "roles", multiple=True, metavar="ROLE", help="read, submit[:PATTERN], scope[:PATTERN], operate or peer."
)
@_hosts
@_days
@folder_option
def issue(
    session: Session, name: str, roles: tuple[str, ...], hosts: tuple[str, ...], days: int | None, folder: Path | None
) -> None:
    folder = folder or _default_folder(session)
    if (path := _path(folder, name)).exists():
        raise UsageProblem(f"{path} exists; nothing was written", next_step=f"fencepost cert renew {name}")
    if name == "ca":
        if roles or hosts:
            raise UsageProblem("ca is the authority, which has no --role or --host; nothing was written")
        files = Authority.create(folder, days or AUTHORITY_DAYS).files()
    else:
        try:
            roles = parse_roles(roles)
        except CommandInvalid as error:
            raise UsageProblem(f"--role: {error.message}; nothing was written", next_step=error.next_step) from error
        if (PEER in roles) != bool(hosts):
            raise UsageProblem("a node needs both --role peer and --host, a client neither; nothing was written")
        files = Authority.open(folder).issue(name, roles, hosts, days or CERTIFICATE_DAYS)
    write_new(folder, files)
    _show(session, [path])


@subcommand(
    examples=("fencepost cert renew admin", "fencepost cert renew n1 --host n1.example.com"),
    help="Replace each certificate and its key, keeping roles and hosts. The old one stays valid until it expires or "
    "is revoked. The name ca makes a new authority, which ca.crt trusts beside the old one.",
)
@click.argument("names", metavar="NAME...", nargs=-1, required=True)
@_hosts
@_days
@click.option("--finish", is_flag=True, help="With ca: only remove the old authorities from ca.crt.")
@folder_option
def renew(
    session: Session,
    names: tuple[str, ...],
    hosts: tuple[str, ...],
    days: int | None,
    finish: bool,
    folder: Path | None,
) -> None:
    folder = folder or _default_folder(session)
    if ("ca" in names or finish) and (names != ("ca",) or hosts):
        raise UsageProblem("ca is renewed alone, and only ca takes --finish; nothing was written")
    authority = Authority.open(folder)
    if finish:
        if stale := " ".join(authority.signed_by_others()):
            raise UsageProblem(
                f"still signed by an old authority: {stale}; nothing was written",
                next_step=f"delete their files, or:  fencepost cert renew {stale}",
            )
        replace_files(authority.files())
    elif "ca" in names:
        replace_files(Authority.create(folder, days or AUTHORITY_DAYS).files(keep_trusted=True))
        session.render.notice("Copy ca.crt to every node and client before you renew their certificates.")
    else:
        files: dict[Path, str] = {}
        replaced = {name: describe(_path(folder, name)) for name in names}
        for name, old in replaced.items():
            if old["name"] != name or not old["roles"]:
                raise UsageProblem(f"{old['file']} is not a certificate for {name} with a role; nothing was written")
            files |= authority.issue(name, old["roles"], [*old["hosts"], *hosts], days or CERTIFICATE_DAYS)
        replace_files(files)
        for name, old in replaced.items():
            session.render.notice(
                f"The previous certificate of {name}, serial {old['serial']}, is not revoked by this."
            )
    _show(session, [_path(folder, name) for name in names])


@subcommand(
    examples=("fencepost cert show", "fencepost cert show tls/n1.crt -o json"),
    help="Show certificates, by default all in the authority's directory.",
)
@click.argument("names", metavar="[NAME|FILE]...", nargs=-1)
@folder_option
def show(session: Session, names: tuple[str, ...], folder: Path | None) -> None:
    folder = folder or _default_folder(session)
    paths = [find_certificate(session, folder, name) for name in names]
    _show(session, paths or sorted(folder.glob("*.crt")) or [folder / "ca.crt"])


def find_certificate(session: Session, folder: Path | None, name_or_file: str) -> Path:
    named = (folder or _default_folder(session)) / f"{name_or_file}.crt"
    return named if os.path.isfile(named) else Path(name_or_file)


def _default_folder(session: Session) -> Path:
    return Path(session.settings.ca).parent if session.settings.ca else Path(TLS_FOLDER)


def _path(folder: Path, name: str) -> Path:
    try:
        return folder / f"{parse_name(name)}.crt"
    except ValueError as error:
        raise UsageProblem(f"{error}; nothing was written") from error


def _show(session: Session, paths: Iterable[Path]) -> None:
    rows = [row for path in paths for row in describe_all(path)]
    columns: Columns = (
        "file",
        "name",
        Column("roles", lambda row: " ".join(row["roles"])),
        Column("hosts", lambda row: " ".join(row["hosts"])),
        Column("expires", lambda row: session.render.time(row["expires_s"] * 10**9)),
        "serial",
    )
    session.render.show("Certificates", {"certificates": rows}, columns, rows="certificates")
    for row in rows:
        if row["expires_s"] < time.time():
            session.render.warning(f"{row['file']} has expired")
