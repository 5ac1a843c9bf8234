"""What ``node check-config`` adds for a node whose cluster has not finished its upgrade. It writes nothing.

Each finding belongs to a marked row of the changelog. They end with ``cluster upgrade``, so a new cluster gets none.
"""

import asyncio
import os
import sys
import tomllib
from collections.abc import Iterator, Mapping
from contextlib import suppress
from typing import TYPE_CHECKING, Any

from ....base.errors import ConfigurationError, FencepostError, StorageError
from ....base.settings import read_file_text
from ....outbox.capabilities import Capabilities
from ....raft.core.level import FLOOR_LEVEL
from ....server.config.definitions import Findings
from ....server.config.doors import door_of
from ....server.config.settings import NodeConfiguration
from ....sources.shortfall import CHECK_S
from ....storage.directory.formatting import Identity
from ...offline import embeds_machine, surviving_outbox

if TYPE_CHECKING:
    from ....application.outbox import Outbox

Tables = dict[str, Mapping[str, Any]]
"""The keys that the user has set, by ``resources.NAME`` or ``sources.NAME``."""

_DEFAULTS = (
    (
        "resources",
        "max_attempts",
        "a failing command is now retried for 23 hours; for a dead letter after ten attempts, set max_attempts to 10",
    ),
    (
        "resources",
        "on_dead",
        'a dead letter now blocks its lane until you redrive or discard it; in TOML, on_dead = "continue" avoids that',
    ),
    (
        "sources",
        "keep_rows",
        "payloads and results now stay in the database for seven days; if they must not, set keep_rows to zero",
    ),
    (
        "sources",
        "wait_for_cancellations",
        "scheduled commands now wait while the database is down; to run them, set wait_for_cancellations = false",
    ),
)


async def upgrade_steps(
    configuration: NodeConfiguration, identity: Identity, outbox: Outbox | None, refused: list[str]
) -> Findings:
    """The problems stop work once the node is upgraded. The warnings need the operator's judgement.

    ``refused`` has a line for each port that the node would not open.
    """
    tables = _tables(configuration, outbox)
    found = Findings(
        warnings=[
            *_access(configuration, refused),
            *_defaults(tables),
            *_secrets(configuration),
            *_data(configuration, identity, tables),
        ]
    )
    for name, target in _targets(configuration, outbox).items():
        try:
            async with asyncio.timeout(CHECK_S):
                for key, text in await target._obstacles():
                    found.problems.append(f"resources.{name}{key and '.'}{key}: {text}")
        except (FencepostError, TimeoutError) as error:
            why = (
                error.message.removeprefix(f"resource {name!r}: ") if isinstance(error, FencepostError) else "no answer"
            )
            found.warnings.append(f"resources.{name}: its target was not checked: {why}")
    found.warnings.append(
        "cluster: the changelog has further steps, which no check can see; once every node runs this version, "
        "finish with:  fencepost cluster upgrade"
    )
    return found


def _tables(configuration: NodeConfiguration, outbox: Outbox | None) -> Tables:
    tables: Tables = {}
    for path in (configuration.source, configuration.node.definitions):
        root = tomllib.loads(read_file_text(path)) if path and path.is_file() else {}
        tables |= {
            f"{kind}.{name}": keys for kind in ("resources", "sources") for name, keys in root.get(kind, {}).items()
        }
    if outbox is not None:
        tables |= {f"sources.{name}": keys for name, keys in outbox._sources.items()}
        for name, each in outbox._attached.items():
            tables[f"resources.{name}"] = {"max_attempts": each.retry.policy().max_attempts}
    return tables


def _targets(configuration: NodeConfiguration, outbox: Outbox | None) -> dict[str, Capabilities]:
    made = {}
    for name, settings in configuration.resources.items():
        with suppress(ConfigurationError):  # The check of the definitions has reported it.
            made[name] = settings.make(configuration.cluster.id, os.environ)
    if outbox is not None:
        made |= {name: each.make(configuration.cluster.id) for name, each in outbox._attached.items()}
    return {name: each for name, each in made.items() if isinstance(each, Capabilities)}


def _defaults(tables: Tables) -> Iterator[str]:
    for kind, key, text in _DEFAULTS:
        if names := [name for name, keys in tables.items() if name.startswith(kind) and keys.get(key) is None]:
            yield f"{', '.join(names)}: {text}"


def _secrets(configuration: NodeConfiguration) -> Iterator[str]:
    for name, settings in configuration.resources.items():
        if getattr(settings, "proxied", True) and not getattr(settings, "secret_env", "none is needed"):
            yield (
                f"resources.{name}: without a secret, a worker or proxy now serves only its own Unix user on its own "
                "machine; unless the nodes run there as that user, give both sides a secret"
            )


def _access(configuration: NodeConfiguration, refused: list[str]) -> Iterator[str]:
    door = door_of(configuration, "client")
    if not configuration.source.is_file():
        yield (
            "node: the program's addresses were not checked; beyond loopback, a node without TLS now refuses to start "
            "unless NodeSettings or Node.single has insecure=True"
        )
    if any(line.startswith(("node.peer", "node.client")) for line in refused):
        yield (
            "node: TLS on this node alone would cut it off from its peers and clients, so set insecure = true for the "
            "upgrade, and move to TLS afterwards (docs/security.md)"
        )
    elif not (door.asks_everyone or door.insecure):
        yield (
            "node: without TLS, other Unix users and reverse proxies are now refused; "
            "give each a token:  fencepost token create NAME --role read --role submit"
        )


def _data(configuration: NodeConfiguration, identity: Identity, tables: Tables) -> Iterator[str]:
    path = configuration.node.data_dir
    if path.stat().st_mode & 0o077:
        yield f"node.data_dir: other users can read it, but not its new files; close it:  chmod -R go= {path}"
    if identity.level < FLOOR_LEVEL:
        yield (
            f"cluster: the first upgraded leader raises the feature level from {identity.level} to {FLOOR_LEVEL}; "
            "to go back further than 0.8.0, keep a backup from before"
        )
    try:
        dead, has_machine = surviving_outbox(path, sys.maxsize).dead, embeds_machine(path)
    except (StorageError, OSError) as error:
        yield f"node.data_dir: its dead letters were not checked: {error}"
        return
    for name, commands in sorted(dead.items()):
        count = sum(bool(each.lane) for each in commands.values())
        if count and "on_dead" not in tables.get(f"resources.{name}", {}):
            yield (
                f"resources.{name}: dead letters that will block their lanes: {count}; "
                f"redrive or discard them first:  fencepost command list --resource {name} --state dead"
            )
    if has_machine:
        yield (
            "cluster: it has a state machine or a Log, for which the changelog has further steps; by default only the "
            'leader will run the apply of a SqliteMachine, so pass apply_on="all" if that changes anything else'
        )
    if has_machine and identity.incarnation > 1:
        yield "cluster: it was restored, so after the upgrade confirm a Log's cursors:  fencepost cursor confirm NAME"
