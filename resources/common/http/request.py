"""Requests as they go on the wire, responses, and the errors that say whether a request may have been sent.

An API may compare a retry with the first attempt, which an older release may have sent. The encoding of the target and
the set and order of the headers must therefore stay as they are.
"""

import base64
import re
from collections.abc import Iterator, Mapping
from functools import lru_cache
from typing import Any, NamedTuple
from urllib.parse import quote, unquote, urlsplit

URL_CHARACTERS_MAX = 65_536
HEADER_NAME = re.compile(r"[\w!#$%&'*+.^`|~-]+", re.ASCII)
HEADER_VALUE = re.compile(r"[\t\x20-\x7e\x80-\xff]*")

# Ask for uncompressed responses. A compressed one could grow without bound when unpacked, and has a weak ETag.
_DEFAULT_HEADERS = {"Accept": "*/*", "Accept-Encoding": "identity", "User-Agent": "fencepost"}
_DEFAULT_LINES = [(name.lower(), (name, value)) for name, value in _DEFAULT_HEADERS.items()]
_URL = re.compile(r"https?://[^/?#]+([^?#]*)(\?[^#]*)?(?:#.*)?", re.IGNORECASE)
_CONTROL = re.compile(r"[\x00-\x1f\x7f]")
# The characters that are not percent-encoded, according to the WHATWG URL standard. Existing escapes are kept.
_PATH_SAFE = "!$%&'()*+,/:;=@[\\]^|"
_QUERY_SAFE = _PATH_SAFE + "?`{}"


GIVE_CERTIFICATE = "set cert_file and key_file to a certificate that the API accepts"


class NotSent(Exception):
    """The request certainly did not reach the server. ``remedy`` is set if the cause suggests one."""

    def __init__(self, message: object, remedy: str = "") -> None:
        super().__init__(message)
        self.remedy = remedy


class InvalidRequest(NotSent):
    """HTTP cannot carry this request, whatever state the server is in."""


class NoAnswer(Exception):
    """The request was at least partly sent, and no complete response arrived."""


class TimedOut(NoAnswer):
    """The client, or a gateway on the way, has stopped waiting."""


class Server(NamedTuple):
    tls: bool
    host: str
    port: int
    authority: str
    """The value of the Host header."""
    credentials: str
    """The value of the Authorization header, if the URL names a user."""


class Request(NamedTuple):
    """An HTTP request. In its header values, as in those of :class:`Reply`, a character is one byte (Latin-1)."""

    method: str
    target: str
    headers: list[tuple[str, str]]
    body: bytes

    def encoded(self) -> bytes:
        lines = "\r\n".join(map(": ".join, self.headers))
        return f"{self.method} {self.target} HTTP/1.1\r\n{lines}\r\n\r\n".encode("latin-1") + self.body


class ReplyHeaders(Mapping[str, str]):
    """Looks names up in any letter case, and joins the values of a repeated header."""

    def __init__(self, lines: list[tuple[str, str]]) -> None:
        self.lines = lines
        """Each header as it arrived, with its name in lower case."""
        self._values = dict(lines)
        if len(self._values) < len(lines):
            self._values = {}
            for name, value in lines:
                self._values[name] = f"{self._values[name]}, {value}" if name in self._values else value

    def __getitem__(self, name: str) -> str:
        return self._values[name.lower()]

    def __iter__(self) -> Iterator[str]:
        return iter(self._values)

    def __len__(self) -> int:
        return len(self._values)

    def get(self, name: str, default: Any = None) -> Any:
        """Look up a header. This avoids ``Mapping.get``, which raises and catches an exception for every miss."""
        return self._values.get(name.lower(), default)


class Reply(NamedTuple):
    """A response, read to its end or to the size limit."""

    status: int
    headers: ReplyHeaders
    body: bytes


def build_request(server: Server, method: str, url: str, headers: Mapping[str, str], body: bytes) -> Request:
    """Build a request for ``url``, which must point to ``server``.

    Raises :class:`InvalidRequest`, whose message quotes neither the URL nor a header's value.
    """
    target = _target_of(url)
    lines = {"host": ("Host", server.authority)}
    if not body and method in ("POST", "PUT", "PATCH"):
        lines["content-length"] = ("Content-Length", "0")
    # Checking all headers at once is cheaper than checking each.
    if "" in headers or not _is_header("a" + "".join(headers), "".join(headers.values())):
        name = next(name for name, value in headers.items() if not _is_header(name, value))
        raise InvalidRequest(f"the header {name!r} contains characters that HTTP does not allow")
    for name, value in headers.items():
        lines[name.lower()] = (name, value.strip(" \t"))
    if body:
        lines["content-length"] = ("Content-Length", str(len(body)))
    for key, line in _DEFAULT_LINES:
        if key not in lines:
            lines[key] = line
    if server.credentials:
        lines["authorization"] = ("Authorization", server.credentials)
    return Request(method, target, list(lines.values()), body)


def _is_header(name: str, value: str) -> bool:
    return bool(HEADER_NAME.fullmatch(name) and HEADER_VALUE.fullmatch(value))


@lru_cache(maxsize=64)  # Most resources send all their requests to a few URLs.
def _target_of(url: str) -> str:
    try:
        parts = _URL.fullmatch(url)
        if parts is None or len(url) > URL_CHARACTERS_MAX or _CONTROL.search(url):
            raise ValueError
        return (quote(_without_dots(parts[1]), _PATH_SAFE) or "/") + quote(parts[2] or "", _QUERY_SAFE)
    except ValueError:
        raise InvalidRequest(f"the URL is invalid or too long ({len(url)} characters)") from None


def server_of(url: str) -> Server:
    """Parse the server's address and credentials from ``url``. Raises ValueError."""
    parts = urlsplit(url)
    host, tls = parts.hostname, parts.scheme == "https"
    if not host or " " in host:
        raise ValueError("no valid host")
    if not host.isascii():
        import idna  # The standard library's codec would turn ß into ss, which is another host.

        host = idna.encode(host).decode()
    default_port = 443 if tls else 80
    port = parts.port or default_port
    authority = (f"[{host}]" if ":" in host else host) + ("" if port == default_port else f":{port}")
    return Server(tls, host, port, authority, basic_credentials(url))


def basic_credentials(url: str) -> str:
    """The value of the Authorization header for the URL's user and password; empty if it has neither."""
    parts = urlsplit(url)
    user, password = unquote(parts.username or ""), unquote(parts.password or "")
    return f"Basic {base64.b64encode(f'{user}:{password}'.encode()).decode()}" if user or password else ""


def _without_dots(path: str) -> str:
    """Resolves the segments ``.`` and ``..``."""
    if "/." not in path:
        return path
    kept: list[str] = []
    for segment in path.split("/")[1:]:
        if segment == "..":
            del kept[-1:]
        elif segment != ".":
            kept.append(segment)
    return "/" + "/".join(kept)
