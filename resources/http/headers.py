"""Headers that the configuration adds to the requests of an HTTP resource."""

from collections.abc import Collection
from pathlib import Path
from typing import Any

from ...base.settings import Kind, show
from ..common.http.request import HEADER_NAME, HEADER_VALUE
from ..common.shared_settings import SECRET_FILE, VARIABLE

Headers = tuple[tuple[str, str], ...]

_OF_THE_CONNECTION = ("connection", "content-length", "expect", "keep-alive", "te", "transfer-encoding", "upgrade")


def as_sent(text: str) -> str:
    """Convert a header value so that it is sent as UTF-8: each byte becomes one Latin-1 character."""
    return text.encode(errors="surrogateescape").decode("latin-1")


def _parse(table: Any, secret: Collection[str] = ()) -> Headers:
    """Parse a table of headers. Errors do not quote the values, which may be secrets."""
    if not isinstance(table, dict):
        what = "a string" if isinstance(table, str) else show(table) if isinstance(table, int | float) else "this"
        raise ValueError(f'{what} is not a table such as {{ Api-Version = "2" }}')
    names = [name.lower() for name in table]
    for name, (given, value) in zip(names, table.items(), strict=True):
        if not HEADER_NAME.fullmatch(name):
            raise ValueError(f"{given!r} is not the name of a header")
        if names.count(name) > 1:
            raise ValueError(f"{given} is given twice")
        if name in _OF_THE_CONNECTION or name.startswith("x-fencepost-"):
            raise ValueError(f"{given} is set by fencepost")
        if name == "content-type":
            raise ValueError(f"{given} is set by the effect's content_type")
        if name in secret:
            raise ValueError(f"{given} is a secret; put it into an environment variable and set authorization_env")
        if not isinstance(value, str):
            raise ValueError(f"the value of {given} must be in quotes")
        if not HEADER_VALUE.fullmatch(as_sent(value)):
            raise ValueError(f"the value of {given} contains a line break or another control character")
    return tuple(table.items())


def _parse_variables(table: Any, folder: Path) -> Headers:
    headers = _parse(table)
    for name, variable in headers:
        try:
            VARIABLE.parse(variable, folder)
        except ValueError:
            raise ValueError(f"the value of {name} is not the name of an environment variable") from None
    return headers


def _parse_files(table: Any, folder: Path) -> Headers:
    return tuple((name, SECRET_FILE.parse(path, folder)) for name, path in _parse(table))


HEADERS = Kind("table of headers", lambda table, _folder: _parse(table, secret=["authorization"]), text=False)
HEADER_VARIABLES = Kind(
    "table of environment variables",
    _parse_variables,
    text=False,
    from_file=Kind("table of paths", _parse_files, text=False),
)
