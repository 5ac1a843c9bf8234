"""Helpers that write a file of commands, submit it and read the summary."""

import json
from pathlib import Path
from typing import Any

from .nodes import Cluster
from .running import run

FATES = ("done", "replayed", "failed", "refused", "not_submitted", "unknown")
PAYOUTS = """
[resources.ledger]
kind = "sqlite"
path = "ledger.db"
schema = "CREATE TABLE IF NOT EXISTS payouts(operation TEXT, payee TEXT, cents INTEGER CHECK (cents > 0))"
effects.credit.sql = "INSERT INTO payouts VALUES (:operation_id, :payee, :cents) RETURNING payee"
"""
"""A payout fails unless its amount is positive."""


def write(path: Path, rows: list[Any]) -> str:
    path.write_text("".join((row if isinstance(row, str) else json.dumps(row)) + "\n" for row in rows))
    return f"@{path}"


def bulk(cluster: Cluster, source: str, *more: str, effect: str = "credit") -> tuple[int, dict[str, Any]]:
    result = run("submit", "ledger", effect, "--bulk", source, "--endpoints", cluster.endpoints, "-o", "json", *more)
    assert result.stdout, result.stderr
    body = json.loads(result.stdout)
    assert sum(body[fate] for fate in FATES) == body["lines"]
    return result.exit_code, body


def counts(body: dict[str, Any]) -> dict[str, int]:
    return {fate: body[fate] for fate in FATES if body[fate]}
