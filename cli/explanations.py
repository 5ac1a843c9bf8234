"""The catalogue behind ``fencepost explain``: the cause and remedy of each error code."""

import importlib
import tomllib
from importlib.resources import files
from typing import Any

from ..base.errors import all_errors
from .app import UsageProblem


def _load() -> dict[str, tuple[str, str]]:
    tables = tomllib.loads(files(__package__).joinpath("explanations.toml").read_text(encoding="utf-8"))
    return {
        code: (table["title"], "\n\n".join(" ".join(part.split()) for part in table["text"].split("\n\n")))
        for code, table in tables.items()
    }


EXPLANATIONS = _load()
"""Title and text by code. The text has one line per paragraph."""


def describe(code: str) -> dict[str, Any]:
    """The explanation of an error code, as JSON."""
    title, text = EXPLANATIONS[code]
    # These modules define further error classes.
    importlib.import_module("..client.link", __package__)
    importlib.import_module("..transport.acceptor", __package__)
    importlib.import_module("..outbox.handlers", __package__)
    kind = all_errors().get(code, UsageProblem)
    return {
        "code": code,
        "title": title,
        "outcome": kind.outcome.value,
        "exit_code": kind.exit_code,
        "text": text,
    }
