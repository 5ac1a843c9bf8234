"""Loads a node's configuration, reporting all problems at once.

Precedence for ``SECTIONS``: ``--set section.key=value``, ``FENCEPOST_SECTION_KEY``, the file, the default. Relative
paths start at the file's directory, or at the working directory for flags and environment variables.
"""

import os
import re
from collections.abc import Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any

from ...base.errors import ConfigurationError
from ...base.settings import (
    Document,
    Problem,
    did_you_mean,
    format_duration,
    parse_address,
    parse_name,
    read_file_text,
    settings_of,
)
from ...base.units import SECOND
from ...outbox.state.operation_id import FUTURE_NS_MAX
from ...resources.common.on_end import OnEndSettings
from ...resources.common.registration import ResourceSettings, RetrySettings
from ...resources.registry import calling, find_kind
from ...sources.settings import SourceSettings, read_sources
from ...transport.address import is_wildcard
from .deliveries import DeliverySettings
from .settings import SECTIONS, ClusterConfiguration, NodeConfiguration, NodeSection, RaftConfiguration

DEFINITIONS = ("resources", "sources", "deliveries")
"""The tables that nodes can share."""
NO_NODE = "no-node"
_PLACEHOLDERS = {
    "cluster": {"id": "none"},
    "node": {"id": NO_NODE, "data_dir": NO_NODE, "peer": "127.0.0.1:1", "client": "127.0.0.1:2"},
}
"""These are added to a file of shared definitions, so that it can be checked like a node's file."""
_SERVICE_LINK = re.compile(r"_(SERVICE_HOST|SERVICE_PORT(_\w+)?|PORT_\d+_(TCP|UDP|SCTP)(_\w+)?)$")


def load(
    path: Path,
    *,
    overrides: Sequence[str] = (),
    environment: Mapping[str, str] | None = None,
    or_shared: bool = False,
    problems: list[str] | None = None,
) -> NodeConfiguration:
    """Read and check a node's configuration.

    ``overrides`` are ``section.key=value`` (the flag ``--set``). With ``or_shared``, the file may also be one of shared
    definitions; the result then has the node ``NO_NODE``. Raises :class:`ConfigurationError`, whose ``tried`` names
    every problem with file, line and key. Problems that leave the rest fit to be checked go to ``problems``, if given.
    """
    try:
        text = read_file_text(path)
    except ValueError as error:
        raise ConfigurationError(
            str(error),
            next_step="fencepost cluster init --nodes n1=127.0.0.1:7001,n2=127.0.0.1:7002,n3=127.0.0.1:7003 --out DIR",
        ) from error
    document = Document(str(path), text, path.parent)
    if or_shared and document.root and document.root.keys() <= set(DEFINITIONS):
        document.root, environment = document.root | _PLACEHOLDERS, {}
    configuration = None
    if not document.problems:
        found = _overrides(document, overrides, os.environ if environment is None else environment)
        configuration = _read(document, found, path)
    if configuration is None or (document.problems and problems is None):
        raise invalid(path, [str(problem) for problem in document.problems])
    if problems is not None:
        problems += map(str, document.problems)
    return replace(configuration, overrides=tuple(overrides))


def without_file(data_dir: Path, cluster_id: str, node_id: str) -> NodeConfiguration:
    """What its data directory tells of a node that a program configures."""
    node = NodeSection(id=node_id, data_dir=data_dir, peer="127.0.0.1:1", client="127.0.0.1:2")
    return NodeConfiguration(cluster=ClusterConfiguration(id=cluster_id), node=node, peers={}, source=data_dir)


def problems_of(tables: dict[str, Any]) -> list[Problem]:
    """The problems that a file with these tables would have."""
    document = Document("", "", Path())
    document.root = tables
    _read(document, {section: {} for section in SECTIONS}, Path())
    return document.problems


def problems_of_definitions(tables: dict[str, Any]) -> list[str]:
    """The problems that a file of shared definitions with these tables would have."""
    return [f"{each.key}: {each.text}" for each in problems_of(tables | _PLACEHOLDERS)]


def invalid(path: Path, problems: list[str]) -> ConfigurationError:
    return ConfigurationError(
        f"{path} has {len(problems)} problem{'s' if len(problems) != 1 else ''}; nothing was started",
        tried=problems,
        next_step=f"correct it, then:  fencepost node check-config {path}",
    )


def _overrides(
    document: Document, flags: Sequence[str], environment: Mapping[str, str]
) -> dict[str, dict[str, tuple[str, str]]]:
    found: dict[str, dict[str, tuple[str, str]]] = {section: {} for section in SECTIONS}
    for section, kind in SECTIONS.items():
        if section == "log" and "log" not in document.root:
            continue  # A variable such as FENCEPOST_LOG_PATH may be about logging, and must not give the node a log.
        keys = settings_of(kind)
        prefix = f"FENCEPOST_{section.upper()}_"
        for name in sorted(environment):
            if name.startswith(prefix):
                key = name[len(prefix) :].lower()
                if key in keys:
                    found[section][key] = (f"environment {name}", environment[name])
                elif not _is_service_link(name, environment):
                    document.problem([section, key], "unknown key" + did_you_mean(key, keys), f"environment {name}")
    for flag in flags:
        dotted, equals, value = flag.partition("=")
        section, _, key = dotted.partition(".")
        where = f"--set {flag}"
        if not equals or section not in SECTIONS:
            known = ", ".join(SECTIONS)
            document.problem([dotted], f"write section.key=value with a section of {known}", where)
        elif key not in settings_of(SECTIONS[section]):
            document.problem([section, key], "unknown key" + did_you_mean(key, settings_of(SECTIONS[section])), where)
        elif section == "log" and "log" not in document.root:
            document.problem([section, key], "the file has no [log], so this node runs none", where)
        else:
            found[section][key] = (where, value)
    return found


def _is_service_link(name: str, environment: Mapping[str, str]) -> bool:
    """Whether Kubernetes, or a Docker link, set this variable for a service named like ``fencepost-node``."""
    port = re.sub(r"_(NAME|ENV_\w+)$", "_PORT", name)
    is_url = port.endswith("_PORT") and environment.get(port, "").startswith(("tcp://", "udp://", "sctp://"))
    return is_url or _SERVICE_LINK.search(name) is not None


def _read(
    document: Document, overrides: Mapping[str, Mapping[str, tuple[str, str]]], source: Path
) -> NodeConfiguration | None:
    root = document.root
    document.unknown_keys(root, [*SECTIONS, "peers", *DEFINITIONS], [])
    sections: dict[str, Any] = {
        name: document.section(section, document.table(root, [name]), [name], overrides=overrides[name])
        for name, section in SECTIONS.items()
        if name != "log" or name in root
    }
    outbox = sections["outbox"]
    if outbox is not None and 0 < outbox.retention_ns < 2 * FUTURE_NS_MAX:
        document.problem(
            ["outbox", "retention"],
            f"{format_duration(outbox.retention_ns)} is less than 10m: forgetting an id from a fast clock that soon "
            "would cause new ids from other clients to be refused",
            fatal=False,
        )
    if sections["tls"] is not None and (problem := sections["tls"].problem()):
        document.problem(["tls"], problem)
    if sections["node"] is not None and "definitions" not in overrides["node"]:
        sections["node"] = _with_moved_definitions(sections["node"], source)
    peers = _read_peers(document, sections["node"])
    if sections["raft"] is not None:
        _check_timing(document, sections["raft"])
    sources: dict[str, SourceSettings] = {}
    resources: dict[str, ResourceSettings] = {}
    deliveries: dict[str, DeliverySettings] = {}
    for each in (document, *_shared_definitions(document, sections["node"])):
        sources |= read_sources(each)
        tables = each.table(each.root, ["resources"])
        resources |= {name: found for name in tables if (found := _read_resource(each, tables, name)) is not None}
        deliveries |= _read_deliveries(each)
    if {each.key for each in document.problems} - {f"resources.{name}.guarantee" for name in resources}:
        return None
    return NodeConfiguration(
        **sections, peers=peers, resources=resources, sources=sources, deliveries=deliveries, source=source
    )


def _with_moved_definitions(node: NodeSection, source: Path) -> NodeSection:
    """If ``node.definitions`` does not exist, look for a file of that name beside the node's configuration file.

    ``cluster init`` writes a path such as ``../resources.toml``, but both files may later be installed in one folder.
    """
    if node.definitions is None or os.path.lexists(node.definitions) or node.definitions.name == source.name:
        return node
    beside = source.absolute().with_name(node.definitions.name)
    return replace(node, definitions=beside) if os.path.isfile(beside) else node


def _shared_definitions(document: Document, node: NodeSection | None) -> list[Document]:
    """The file that ``node.definitions`` names, if any. Its problems are added to those of ``document``."""
    if node is None or node.definitions is None:
        return []
    try:
        shared = Document(str(node.definitions), read_file_text(node.definitions), node.definitions.parent)
    except ValueError as error:
        document.problem(["node", "definitions"], str(error))
        return []
    document.problems += shared.problems
    shared.problems = document.problems
    for key, tables in shared.root.items():
        if key not in DEFINITIONS:
            hint = did_you_mean(key, DEFINITIONS)
            shared.problem([key], f"a file of definitions may only have [resources], [sources] and [deliveries]{hint}")
        elif isinstance(tables, dict) and isinstance(own := document.root.get(key), dict):
            for name in sorted(tables.keys() & own.keys()):
                document.problem([key, name], f"also defined in {shared.where([key, name])}")
    return [shared]


def _read_peers(document: Document, node: NodeSection | None) -> dict[str, str]:
    peers: dict[str, str] = {}
    used = {node.peer: "node.peer"} if node is not None else {}
    if node is not None and node.client == node.peer:
        document.problem(["node", "client"], f"the same address as node.peer, {node.peer}")
    if node is not None and node.http in (node.peer, node.client):
        where = "node.peer" if node.http == node.peer else "node.client"
        document.problem(["node", "http"], f"the same address as {where}, {node.http}")
    if node is not None and is_wildcard(node.advertise):
        document.problem(["node", "advertise"], f"the other nodes cannot dial {node.advertise}")
    for name, value in document.table(document.root, ["peers"]).items():
        path = ["peers", name]
        try:
            parse_name(name)
            address = parse_address(value)
        except ValueError as error:
            document.problem(path, str(error))
            continue
        if node is not None and name == node.id:
            document.problem(path, "this is the node itself; [peers] are the others")
            continue
        if address in used:
            document.problem(path, f"the same address as {used[address]}, {address}", fatal=False)
        used.setdefault(address, ".".join(path))
        peers[name] = address
    return peers


def _check_timing(document: Document, raft: RaftConfiguration) -> None:
    path = ["raft", "election_timeout"]
    election, heartbeat = format_duration(raft.election_timeout_ns), format_duration(raft.heartbeat_ns)
    if raft.election_timeout_ns < 3 * raft.heartbeat_ns:
        document.problem(
            path,
            f"{election} is less than 3 heartbeats of {heartbeat}: one late heartbeat would start an election "
            f"(raft.heartbeat)",
        )
    if raft.heartbeat_ns < SECOND // 200:
        document.problem(
            ["raft", "heartbeat"], f"{heartbeat} is less than 5ms, which one slow disk write exceeds", fatal=False
        )
    if raft.election_timeout_ns > 300 * SECOND:
        document.problem(path, f"{election} is more than 5m: a crash would leave no leader for that long", fatal=False)


def _read_deliveries(document: Document) -> dict[str, DeliverySettings]:
    tables, found = document.table(document.root, ["deliveries"]), {}
    for name in tables:
        path = ["deliveries", name]
        if (delivery := document.section(DeliverySettings, document.named_table(tables, path), path)) is not None:
            found[name] = delivery
    return found


def _read_resource(document: Document, tables: Mapping[str, Any], name: str) -> ResourceSettings | None:
    path = ["resources", name]
    table = document.named_table(tables, path)
    try:
        registration = find_kind(table.get("kind"))
    except ValueError as error:
        document.problem([*path, "kind"], str(error))
        return None
    with calling(registration.kind, name):
        effects = _read_effects(document, registration, table, [*path, "effects"])
        resource = document.section(registration, table, path, also=("kind", "effects"), name=name, **effects)
        if resource is None:
            return None
        for key, text in resource.validate(table):
            document.problem([*path, *key.split(".")], text)
    if resource.backoff_ns > resource.backoff_max_ns:
        document.problem([*path, "backoff"], f"longer than backoff_max, {format_duration(resource.backoff_max_ns)}")
    return resource


def _read_effects(
    document: Document, registration: type[ResourceSettings], table: Mapping[str, Any], path: list[str]
) -> dict[str, Any]:
    """The fields of a resource that come from the tables of its effects."""
    tables, section = document.table(table, path), registration.effect_type
    if not tables and not registration.effects_optional:
        keys = ", ".join(f"{key} = …" for key, (_, each) in settings_of(section).items() if each.required)
        document.problem(path, f"no effect; add [{'.'.join(path)}.NAME]{keys and ' with '}{keys}")
    # If a plugin's effects have their own key named retry, that key is not read as a retry policy.
    also = ("on_end", "on_end_in_lane", *(() if "retry" in settings_of(section) else ("retry",)))
    effects, on_end, retry = {}, {}, {}
    for name in tables:
        keys_given, where = document.table(tables, [*path, name]), [*path, name, "on_end"]
        if (effect := document.section(section, keys_given, [*path, name], also=also)) is not None:
            effects[name] = effect
        in_lane = keys_given.get("on_end_in_lane", False)
        if not isinstance(in_lane, bool):
            document.problem([*path, name, "on_end_in_lane"], "must be true or false")
        elif in_lane and "on_end" not in keys_given:
            document.problem([*path, name, "on_end_in_lane"], "needs on_end")
        if not isinstance(keys_given.get("on_end", {}), dict):
            document.problem(where, 'must be a table such as {resource = "shop", effect = "settle"}')
        elif "on_end" in keys_given and (target := document.section(OnEndSettings, keys_given["on_end"], where)):
            on_end[name] = target.definition(in_lane=in_lane)
        if "retry" in also and "retry" in keys_given:
            where = [*path, name, "retry"]
            retry[name] = document.section(RetrySettings, document.table(keys_given, where), where)
    return {"effects": effects, "on_end": on_end, "retry_by_effect": retry}
