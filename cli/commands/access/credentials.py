"""``fencepost token create|list|revoke`` and ``fencepost cert revoke``."""

import os
import re
import secrets
from pathlib import Path

import click

from ....api.credentials import CreateToken, ListTokens, RevokeCertificate, RevokeToken
from ....api.method import to_wire
from ....base.errors import CommandInvalid
from ....base.principal import make_token, parse_roles, parse_serial, token_hash
from ...app import Session, subcommand
from ...output import Column
from .cert import find_certificate, folder_option
lazy from ....server.config.certificates import describe

_SERIAL = r"(?i)(0x|serial=)[0-9a-f:]+|[0-9a-f:]{12,}"
"""Matches a serial number, which needs a prefix or at least 12 digits.

Otherwise a name such as db1 would be mistaken for a hexadecimal serial number.
"""


@subcommand(
    examples=(
        "fencepost token create dashboard --role read",
        "fencepost token create shop --role 'submit:ledger*' --role 'scope:shop/*'",
    ),
    help="Create an access token and print it. It is shown only once: the cluster stores its hash.",
)
@click.argument("name")
@click.option(
    "--role",
    "roles",
    multiple=True,
    required=True,
    help="read, submit[:PATTERN], scope[:PATTERN] or operate; repeatable.",
)
def create(session: Session, name: str, roles: tuple[str, ...]) -> None:
    token = make_token(name, secrets.token_bytes(32))
    body = session.ask(CreateToken(name, token_hash(token), parse_roles(roles)))
    if session.render.machine:
        session.render.show_text("Token", {**to_wire(body), "token": token}, ())
    else:
        session.render.line(token)


@subcommand(
    "list",
    examples=("fencepost token list", "fencepost token list -o json"),
    help="List the valid tokens, and the serial numbers of revoked certificates.",
)
def list_tokens(session: Session) -> None:
    body = session.ask(ListTokens())
    columns = ("name", Column("roles", lambda row: " ".join(row.roles)), "created=created_ns", "by=created_by")
    footer = [f"revoked certificate {each.serial}" for each in body.revoked_certificates]
    session.render.show("TokenList", body, columns, rows="tokens", footer=footer)


@subcommand(
    examples=("fencepost token revoke dashboard", "fencepost token revoke shop -o json"),
    help="Revoke the token NAME on every node, and close its connections.",
)
@click.argument("name")
def revoke(session: Session, name: str) -> None:
    body = session.ask(RevokeToken(name))
    session.render.show_text("TokenRevocation", body, [f"revoked token {name}"])


@subcommand(
    "revoke",
    examples=("fencepost cert revoke 5D1C7A9E03B4F268", "fencepost cert revoke 5d:1c:7a:9e:03:b4:f2:68 -o json"),
    help="Revoke a certificate on every node, and close its connections. This cannot be undone. Tokens that it "
    "created, and other certificates of the same name, stay valid.",
)
@click.argument("certificate", metavar="NAME|FILE|SERIAL")
@folder_option
def revoke_certificate(session: Session, certificate: str, folder: Path | None) -> None:
    if os.path.isfile(path := find_certificate(session, folder, certificate)):
        described = describe(path)
        if not described["roles"]:
            raise CommandInvalid(
                f"{certificate} is not a node's or client's certificate",
                next_step="to replace an authority:  fencepost cert renew ca",
            )
        serial = described["serial"]
    elif re.fullmatch(_SERIAL, certificate):
        serial = parse_serial(certificate)
    else:
        raise CommandInvalid(
            "no such certificate file; give a name, a file or a serial number, and begin a short number with 0x",
            next_step="fencepost cert show",
        )
    body = session.ask(RevokeCertificate(serial))
    session.render.show_text("CertificateRevocation", body, [f"revoked certificate {serial}"])
