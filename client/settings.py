"""The settings of the command line, and of a client that is given no endpoints.

Precedence: flag, environment, context, file, default.

A client file is TOML: a ``[client]`` table, and ``[contexts.NAME]`` tables with the same keys.
``cluster init`` writes one; commands find ``fencepost.toml`` in the working folder, else
``fencepost/config.toml`` in the user's configuration folder.
"""

import os
from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from ..base.errors import ConfigurationError, TlsFailed
from ..base.settings import (
    BOOL,
    DURATION,
    NAME,
    PATH,
    Document,
    Kind,
    choice,
    did_you_mean,
    parse_address,
    read_file_text,
    setting,
    settings_of,
    show,
)
lazy from ..transport.tls.credentials import Credentials, TokenFileUnusable

DEFAULT_ENDPOINTS = ("127.0.0.1:7101", "127.0.0.1:7102", "127.0.0.1:7103")
FORMATS = ("table", "json", "jsonl", "tsv")
_IDENTITY = ("cert", "token_file", "access_token")
_BOOLEANS = {"1": True, "true": True, "yes": True, "0": False, "false": False, "no": False}


def _parse_endpoints(value: Any, _folder: Path) -> tuple[str, ...]:
    """A list of addresses, or a comma-separated string."""
    listed = value.split(",") if isinstance(value, str) else value
    if not isinstance(listed, (list, tuple)):
        raise ValueError(f"{show(value)} is not a list of addresses")
    found = tuple(parse_address(part.strip() if isinstance(part, str) else part) for part in listed)
    if not found:
        raise ValueError("no address")
    return tuple(dict.fromkeys(found))


ENDPOINTS = Kind("host:port,host:port,…", _parse_endpoints)


@dataclass(frozen=True, slots=True, kw_only=True)
class ClientSettings:
    endpoints: tuple[str, ...] = setting(
        "endpoints", ENDPOINTS, "client addresses of the nodes", default=DEFAULT_ENDPOINTS
    )
    cluster_id: str = setting("cluster_id", NAME, "refuse nodes of any other cluster", default="")
    ca: Path | str = setting("ca", PATH, "the cluster's authority; turns on TLS", default="")
    cert: Path | str = setting("cert", PATH, "the client's certificate", default="")
    key: Path | str = setting("key", PATH, "its private key", default="")
    token_file: Path | str = setting("token_file", PATH, "holds a token, like FENCEPOST_ACCESS_TOKEN", default="")
    access_token: str = field(default="", repr=False)
    insecure: bool = setting("insecure", BOOL, "send a token without TLS beyond loopback", default=False)
    timeout_ns: int | None = setting("timeout", DURATION, "how long a command may take", default=None)
    output: str = setting("output", choice(*FORMATS), "format of results", default="table")
    time: str = setting("time", choice("relative", "iso"), "how times are shown", default="relative")
    color: str = setting("color", choice("auto", "always", "never"), "colours", default="auto")
    quiet: bool = setting("quiet", BOOL, "no notices", default=False)
    verbose: bool = setting("verbose", BOOL, "show tracebacks of internal errors", default=False)
    sources: Mapping[str, str]
    """Where each setting that is not a default came from, for messages."""

    def timeout_s(self, default: float) -> float:
        return default if self.timeout_ns is None else self.timeout_ns / 1e9

    def credentials(self) -> Credentials:
        """Raises :class:`TlsFailed`."""
        files = {"ca": self.ca, "cert": self.cert, "key": self.key, "token_file": self.token_file}
        try:
            return Credentials(**files, token=self.access_token, insecure=self.insecure)
        except TokenFileUnusable as error:
            named = f"the token file ({self.sources['token_file']})"
            raise TlsFailed(error.message.replace("the token file", named)) from None


def resolve(
    flags: Mapping[str, Any], environment: Mapping[str, str] | None = None, folder: Path | None = None
) -> ClientSettings:
    """Merge the settings. ``flags`` holds only the flags that were given.

    Raises :class:`ConfigurationError` naming each invalid value and its source.
    """
    environment = os.environ if environment is None else environment
    folder = Path() if folder is None else folder
    settings = settings_of(ClientSettings)
    values: dict[str, Any] = {}
    sources: dict[str, str] = {}
    problems: list[str] = []
    variables = {
        key: _BOOLEANS.get(raw.lower(), raw) if described.kind is BOOL else raw
        for key, (_, described) in settings.items()
        if (raw := environment.get(f"FENCEPOST_{key.upper()}"))
    }
    if token := environment.get("FENCEPOST_ACCESS_TOKEN"):
        variables["access_token"] = token
    layers = [("flag --{key}", flags, folder), ("environment FENCEPOST_{KEY}", variables, folder)]
    context = str(flags.get("context") or environment.get("FENCEPOST_CONTEXT") or "")
    layers += _file_layers(context, folder, environment, any("endpoints" in layer for _, layer, _ in layers))
    # All credentials come from one source (flags, environment or file). Otherwise a read-only token could be combined
    # with an administrator's certificate from the file.
    identified = False
    for name, layer, base in layers:
        for key, (attribute, described) in settings.items():
            if key not in layer or key in sources or (identified and key in (*_IDENTITY, "key")):
                continue
            where = name.replace("{key}", key.replace("_", "-")).replace("{KEY}", key.upper())
            sources[key] = where
            try:
                values[attribute] = described.kind.parse(layer[key], base)
            except ValueError as error:
                problems.append(f"{where}: {key}: {error}")
        if not identified:
            values["access_token"] = layer.get("access_token", "")
            identified = any(key in layer for key in _IDENTITY)
    if problems:
        raise ConfigurationError("invalid settings; nothing was sent", tried=problems)
    return ClientSettings(**values, sources=sources)


def _file_layers(
    context: str, folder: Path, environment: Mapping[str, str], has_endpoints: bool
) -> list[tuple[str, Mapping[str, Any], Path]]:
    """The settings of the selected context and of the client file, in order of precedence.

    A context is either a named table in the client file or a separate file.
    """
    layers: list[tuple[str, Mapping[str, Any], Path]] = []
    as_file = folder / context if context and ("/" in context or context.endswith(".toml")) else None
    if as_file is not None:
        _contexts, client = _read(as_file)
        layers.append((str(as_file), client, as_file.parent))
    known: dict[str, Mapping[str, Any]] = {}
    # An unreadable file is skipped only if the endpoints are given elsewhere. Otherwise requests would silently go to
    # the default endpoints.
    optional = as_file is not None or (has_endpoints and not context)
    for path in _default_files(folder, environment):
        # Unlike Path.is_file, this does not raise in a directory that the user may not search.
        if not os.path.isfile(path) or (optional and not os.access(path, os.R_OK)):
            continue
        known, client = _read(path)
        if context and as_file is None and context in known:
            layers.append((f"context {context} of {path}", known[context], path.parent))
        # The context file describes another cluster, which must not receive the default file's credentials.
        if as_file is not None:
            client = {key: value for key, value in client.items() if key not in (*_IDENTITY, "key", "ca", "insecure")}
        layers.append((str(path), client, path.parent))
        break
    if context and as_file is None and context not in known:
        raise ConfigurationError(
            f"no context {context!r}; nothing was sent{did_you_mean(context, known)}",
            tried=[f"contexts of the client file: {', '.join(known) or 'none'}"],
            next_step="give a name from a [contexts.NAME] table, or a file such as --context DIR/fencepost.toml",
        )
    return layers


def _default_files(folder: Path, environment: Mapping[str, str]) -> list[Path]:
    home = environment.get("XDG_CONFIG_HOME") or os.path.expanduser(f"{environment.get('HOME') or '~'}/.config")
    return [folder / "fencepost.toml", Path(home) / "fencepost" / "config.toml"]


def _read(path: Path) -> tuple[dict[str, Any], dict[str, Any]]:
    try:
        text = read_file_text(path)
    except ValueError as error:
        raise ConfigurationError(str(error)) from error
    document = Document(str(path), text, path.parent)
    document.unknown_keys(document.root, ["client", "contexts"], [])
    client = document.table(document.root, ["client"])
    contexts = document.table(document.root, ["contexts"])
    keys = settings_of(ClientSettings)
    document.unknown_keys(client, keys, ["client"])
    for name in contexts:
        document.unknown_keys(document.table(contexts, ["contexts", name]), keys, ["contexts", name])
    if document.problems:
        raise ConfigurationError(
            f"{path} has problems; nothing was sent", tried=[str(problem) for problem in document.problems]
        )
    return contexts, client
