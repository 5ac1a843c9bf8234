"""Changing a node's configuration while it runs."""

from msgspec import Struct

from .method import Request, change


class Reloaded(Struct):
    """What a reload changed. Items are named as in the configuration file, such as `resources.payments`.

    The resources in `draining` will change as soon as their running calls end. The settings in `needs_restart` differ
    in the file but were not applied.
    """

    node_id: str
    dry_run: bool
    added: list[str]
    changed: list[str]
    removed: list[str]
    draining: list[str]
    needs_restart: list[str]
    warnings: list[str]
    definitions_digest: str


@change("node.reload", idempotent=True, while_halted=True)
class ReloadNode(Request[Reloaded]):
    """Make the receiving node reread its configuration. If the file is invalid, nothing changes."""

    dry_run: bool = False
