"""A node with a machine on disk keeps a shorter log by default.

Its snapshots only sync the machine, so it can take them often. A shorter log saves memory and time at the start.
"""

from dataclasses import replace

from .config.settings import NodeConfiguration, SnapshotsConfiguration, StorageConfiguration


def with_short_log(configuration: NodeConfiguration) -> NodeConfiguration:
    """Change the settings that have their defaults. Retained entries stay, so a lagging follower needs no full copy."""
    return replace(
        configuration,
        storage=_defaulting(configuration.storage, segment_bytes=8 << 20, window=10_000, window_payload_bytes=8 << 20),
        snapshots=_defaulting(configuration.snapshots, entries=20_000, payload_bytes=16 << 20, chunk_bytes=1 << 20),
    )


def _defaulting[S: (StorageConfiguration, SnapshotsConfiguration)](section: S, **values: int) -> S:
    usual = type(section)()
    return replace(
        section, **{name: new for name, new in values.items() if getattr(section, name) == getattr(usual, name)}
    )
