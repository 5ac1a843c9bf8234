"""Writing the configuration files of a cluster."""

import json
import os
import tempfile
from collections.abc import Mapping, Sequence
from contextlib import ExitStack, suppress
from functools import partial
from pathlib import Path

from ...base.errors import ConfigurationError, TlsFailed
from ...base.fsync import fsync
from ...base.principal import ADMIN_ROLES, PEER
from ...base.settings import parse_address
from ...base.token import FIRST_INCARNATION
from ...raft.core.level import SUPPORTED_LEVEL
from ...storage.directory.formatting import Identity
from ...transport.address import host_of, is_machine_name, is_wildcard
from .settings import TlsSettings
lazy from ...transport.tls.contexts import Files
lazy from ...transport.tls.node import NodeTls, never_revoked
lazy from .certificates import Authority, describe

CLIENT_PORT_OFFSET = 100
HTTP_PORT_OFFSET = 200
TLS_FOLDER = "tls"
ADMIN = "admin"
LOG_TABLE = """
[log]    # the node runs a log of records, and keeps it in its data directory
# max_age = "7d"        # truncate older records; by default all are kept
# max_bytes = "10GB"    # truncate the oldest records beyond this size
"""


def write_cluster(
    out: Path,
    addresses: dict[str, str],
    *,
    cluster_id: str,
    definitions: str,
    tls: bool = False,
    http: bool = False,
    insecure: bool = False,
    initial_level: int = SUPPORTED_LEVEL,
    shared: str = "",
    grown_from: Identity | None = None,
) -> list[Path]:
    """Write one file per node, the client file and any certificates; ``addresses`` are peer addresses by node id.

    ``definitions`` is TOML that every node's file ends with, and ``shared`` the path of a file that has them instead.
    With ``grown_from``, that node keeps its data and the others join it. Raises ConfigurationError if a file exists.
    """
    files = {}
    for node, peer in addresses.items():
        web = client_address(peer, HTTP_PORT_OFFSET) if http else ""
        own = node_tables(
            cluster_id,
            node,
            peer,
            client_address(peer),
            addresses,
            http=web,
            insecure=insecure,
            initial_level=initial_level,
            shared=shared,
            join=grown_from is not None and node != grown_from.node_id,
            bootstrap=grown_from is None or node != grown_from.node_id,
            incarnation=grown_from.incarnation if grown_from else 1,
        )
        files[out / f"{node}.toml"] = own + (tls_table(node) if tls else "") + definitions
    files[out / "fencepost.toml"] = _client_file(cluster_id, addresses) + (_tls_keys(ADMIN) if tls else "")
    if tls:
        files |= first_certificates(out / TLS_FOLDER, {node: host_of(peer) for node, peer in addresses.items()})
    write_new(out, files)
    return list(files)


def first_certificates(folder: Path, hosts: Mapping[str, str]) -> dict[Path, str]:
    """The files of a new authority, and of its certificates for an administrator and for each node at its host."""
    authority = Authority.create(folder)
    files = authority.files() | authority.issue(ADMIN, ADMIN_ROLES)
    for node, host in hosts.items():
        files |= authority.issue(node, [PEER], [host])
    return files


def client_address(peer: str, offset: int = CLIENT_PORT_OFFSET) -> str:
    """The client address for the peer address ``peer``. Raises ValueError."""
    host, _, port = peer.rpartition(":")
    return parse_address(f"{host}:{int(port) + offset}")


def tls_table(node: str, **keys: object) -> str:
    return "\n[tls]\n" + _tls_keys(node, **keys)


def tls_like(
    example: TlsSettings, node: str, addresses: Sequence[str], out: Path
) -> tuple[str, dict[Path, str], list[str]]:
    """Prepare TLS for a new node whose configuration file goes into ``out``, following ``example``.

    Returns the node's ``[tls]`` table, its certificate files, and the shell commands that the operator must still run,
    for example if the CA's key is not available here. ``addresses`` are the node's peer and client addresses.
    """
    if not example.enabled:
        return "", {}, []
    folder = Path(example.ca).parent
    paths = {"ca": Path(example.ca), "cert": folder / f"{node}.crt", "key": folder / f"{node}.key"}
    keys = {key: str(path) if path.is_absolute() else os.path.relpath(path, out) for key, path in paths.items()}
    table = tls_table(node, **keys, min_version=example.min_version, allow_plain=example.allow_plain)
    hosts = list(dict.fromkeys(host_of(each) for each in addresses if not is_wildcard(each)))
    if paths["cert"].exists():
        if not os.access(paths["key"], os.R_OK):  # The key is on the node's machine, so it must be checked there.
            return table, {}, [f"fencepost node check-config FILE    # on {node}, to check {paths['cert'].name}"]
        _check_reused(node, paths, hosts[-1])
        return table, {}, []
    hosts = list(dict.fromkeys([*hosts, *_loopback_names(Path(example.cert))]))
    if not os.access(folder / "ca.key", os.R_OK):
        return table, {}, [f"fencepost cert issue {node} --role peer --host {' --host '.join(hosts)}"]
    return table, Authority.open(folder).issue(node, [PEER], hosts), []


def _loopback_names(certificate: Path) -> list[str]:
    """``localhost`` if this certificate has it. Health checks dial that name, so a new node's needs it too."""
    try:
        return [host for host in describe(certificate)["hosts"] if host == "localhost"]
    except TlsFailed:  # The certificate is on another machine, so its names are unknown.
        return []


def _check_reused(node: str, paths: Mapping[str, Path], host: str) -> None:
    """Raises :class:`TlsFailed` unless the node could start with this certificate, and clients would accept it."""
    try:
        tls = NodeTls(node, Files(**paths), revoked=never_revoked)
    except TlsFailed as error:
        message = f"{paths['cert']} exists, but {node} cannot use it: {error.message}; nothing was written"
        raise TlsFailed(message, next_step="delete it and its key to get a new one") from error
    if not tls.is_valid_for(host):
        raise TlsFailed(
            f"{paths['cert']} exists, but is not valid for {host}; nothing was written",
            next_step=f"fencepost cert renew {node} --host {host}",
        )


def _tls_keys(name: str, **keys: object) -> str:
    files = {"ca": f"{TLS_FOLDER}/ca.crt", "cert": f"{TLS_FOLDER}/{name}.crt", "key": f"{TLS_FOLDER}/{name}.key"}
    return "".join(f"{key} = {_toml(value)}\n" for key, value in (files | keys).items())


def _toml(value: object) -> str:
    """Encode a text, number or boolean as TOML. JSON gives the same, as long as it writes no surrogate pairs."""
    return json.dumps(value, ensure_ascii=False)


def _key(name: str) -> str:
    return _toml(name) if "." in name else name


def node_tables(
    cluster: str,
    node: str,
    peer: str,
    client: str,
    addresses: Mapping[str, str],
    *,
    join: bool = False,
    bootstrap: bool = True,
    incarnation: int = 1,
    initial_level: int = 0,
    http: str = "",
    insecure: bool = False,
    shared: str = "",
    settings: Mapping[str, object] | None = None,
) -> str:
    """The TOML tables that are specific to one node's configuration file.

    ``addresses`` are peer addresses by node id, and ``shared`` is the path of a file of shared definitions.
    ``settings`` are further keys of ``[node]``.
    """
    peers = "".join(f"{_key(each)} = {_toml(at)}\n" for each, at in addresses.items() if each != node)
    waits = "join = true    # begin without members, and wait to be added\n" if join else ""
    if not bootstrap:
        waits += "bootstrap = false    # never found a cluster in an empty directory\n"
    if incarnation > FIRST_INCARNATION:
        waits += f"incarnation = {incarnation}    # raised by each restore or forced recovery\n"
    if initial_level:
        waits += f"initial_level = {initial_level}\n"
    keys: dict[str, object] = {"id": node, "data_dir": node, "peer": peer, "client": client}
    keys |= {key: value for key, value in {"http": http, "insecure": insecure, "definitions": shared}.items() if value}
    # Debian and Ubuntu map a machine's own name to loopback, so the node must listen beyond it for remote peers.
    if is_machine_name(peer) and {host_of(at) for each, at in addresses.items() if each != node} != {host_of(peer)}:
        keys["listen_beyond_loopback"] = True
    own = "".join(f"{key} = {_toml(value)}\n" for key, value in {**keys, **(settings or {})}.items())
    return f"[cluster]\nid = {_toml(cluster)}\n{waits}\n[node]\n{own}\n[peers]\n{peers}"


def _client_file(cluster: str, addresses: dict[str, str]) -> str:
    endpoints = ", ".join(_toml(client_address(address)) for address in addresses.values())
    return (
        "# Read by fencepost commands run in this folder; elsewhere: --context, or FENCEPOST_CONTEXT.\n"
        f"[client]\nendpoints = [{endpoints}]\ncluster_id = {_toml(cluster)}\n"
    )


def write_new(out: Path, files: dict[Path, str]) -> None:
    """Create ``out`` and write the files. Raises ConfigurationError if one already exists."""
    taken = [str(path) for path in files if os.path.exists(path)]
    if taken:
        raise ConfigurationError(
            f"{', '.join(taken)} exist{'s' if len(taken) == 1 else ''}; nothing was written",
            next_step="give another --out, or remove what is there",
        )
    try:
        for path, text in files.items():
            path.parent.mkdir(parents=True, exist_ok=True)
            mode = 0o600 if path.suffix == ".key" else 0o666
            with open(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, mode), "w", encoding="utf-8") as file:
                file.write(text)
    except OSError as error:
        raise ConfigurationError(f"cannot write {error.filename or out}: {error.strerror or error}") from error


def replace_files(files: dict[Path, str], *, new_mode: int = 0o600) -> None:
    """Write all files, then rename each into place. Owner and mode are kept, so that a node can still read them."""
    targets = {Path(os.path.realpath(path)): text for path, text in files.items()}  # Follow symbolic links.
    try:
        with ExitStack() as stack:
            written = {}
            for path, text in targets.items():
                if path.exists() and not path.is_file():
                    raise ConfigurationError(f"{path} is not a regular file; nothing was written")
                written[path] = Path(stack.enter_context(tempfile.TemporaryDirectory(dir=path.parent)), path.name)
                with open(written[path], "x", encoding="utf-8", opener=partial(os.open, mode=new_mode)) as file:
                    with suppress(FileNotFoundError, PermissionError):
                        before = path.stat()
                        os.fchmod(file.fileno(), before.st_mode)
                        os.fchown(file.fileno(), before.st_uid, before.st_gid)
                    print(text, end="", file=file, flush=True)
                    fsync(file.fileno())
            for path, temporary in written.items():
                os.replace(temporary, path)
    except OSError as error:
        raise ConfigurationError(f"cannot write to {path.parent}: {error.strerror}") from error
