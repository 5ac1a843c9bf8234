"""Changing a node's configuration while it runs."""

from __future__ import annotations

from msgspec import Struct

from .method import Request, change


class Reloaded(Struct):
    """Parts are named as in the file, such as `resources.payments`. The resources in `draining` still wait for running
    calls, and change as soon as those end. The settings in `needs_restart` differ in the file and were not applied."""

    node_id: str
    dry_run: bool
    added: list[str]
    changed: list[str]
    removed: list[str]
    draining: list[str]
    needs_restart: list[str]
    warnings: list[str]
    definitions_digest: str


@change("node.reload", idempotent=True)
class ReloadNode(Request[Reloaded]):
    """Make the node that is asked read its configuration again. An invalid file changes nothing."""

    dry_run: bool = False
