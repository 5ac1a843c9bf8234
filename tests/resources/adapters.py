"""Builds the adapter of a built-in kind from the fields of its settings."""

import inspect
from dataclasses import fields

from fencepost.resources.registry import find_kind


def make_adapter(adapter, name, *, cluster_id="cluster", **options):
    """``options`` are fields of the kind's settings, or arguments of the adapter such as ``time_ns``.

    A secret is given by value: ``authorization="x"`` sets ``authorization_env`` to a variable that holds it.
    """
    kind, parameters = find_kind(adapter.kind), inspect.signature(adapter).parameters
    if adapter.kind == "http":
        options.setdefault("guarantee_name", "keyed")  # The APIs of the tests honour idempotency keys.
    names = {each.name for each in fields(kind)}
    environment = {key: options.pop(key) for key in list(options) if key not in names and f"{key}_env" in names}
    arguments = {key: options.pop(key) for key in parameters if key in options}
    if "environment" in parameters:
        arguments["environment"] = environment
    return adapter(kind(name=name, **options, **{f"{key}_env": key for key in environment}), cluster_id, **arguments)
