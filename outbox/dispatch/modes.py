"""The mode of a resource's fence, as status shows it."""

from typing import Any

from msgspec import convert

from ..resource import ModalResource, ModeReport, Resource
from ..status import Mode


def modal(resource: Resource) -> ModalResource | None:
    """The resource if it supports fence modes, otherwise None. For some kinds, that depends on the configuration."""
    if not isinstance(resource, ModalResource) or resource.mode_seen is None:
        return None
    return resource


def mode_json(report: ModeReport) -> dict[str, Any]:
    fields = {name: (value or None) if name.endswith("_ns") else value for name, value in report._asdict().items()}
    return {**fields, "mode": report.mode.value}


def seen_mode(resource: Resource) -> Mode | None:
    """The resource's fence mode as this process last saw it; None for a resource without fence modes."""
    try:
        found = modal(resource)
        seen = None if found is None else found.mode_seen
        return None if seen is None else convert(mode_json(seen), Mode)
    except Exception:
        # An error in a custom resource must not break the status. `fencepost resource mode` shows the error.
        return None
