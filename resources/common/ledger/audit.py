"""Reads a ledger and reports violations, independently of the code that wrote it."""

import json
import sqlite3
from collections import defaultdict
from collections.abc import Iterable, Iterator
from contextlib import closing
from pathlib import Path
from typing import Any
from urllib.parse import quote

from ....base.errors import CheckFailed
from ....base.token import FencingToken
from .records import AcceptedOperation, ClaimRecord, Ledger, Refusal, StoredFence

QUERIES = (
    "SELECT resource, cluster, incarnation, term, holder FROM {}fence ORDER BY resource",
    "SELECT sequence, resource, incarnation, term, holder, accepted_before, claimed_ns FROM {}claims ORDER BY sequence",
    """SELECT accepted, resource, operation_id, effect, lane, log_index, incarnation, term, holder, attempt, digest,
        result, applied_ns FROM {}operations WHERE resource <> '' AND length(digest) + length(result) > 0
        ORDER BY accepted""",
    """SELECT sequence, resource, refused_ns, incarnation, term, holder, stored_incarnation, stored_term, stored_holder,
        operations, reason FROM {}refusals ORDER BY sequence""",
)
"""The arguments of :func:`ledger_of`, for SQLite and PostgreSQL. ``{}`` is the prefix of the tables."""


def read_ledger(path: Path | str) -> Ledger:
    """Everything a SQLite ledger holds, read in one snapshot; nothing is written.

    Raises :class:`CheckFailed` if there is no ledger to read.
    """
    uri = f"file:{quote(str(Path(path).absolute()))}?mode=ro"
    try:
        with closing(sqlite3.connect(uri, uri=True, isolation_level=None)) as connection:
            connection.execute("BEGIN")
            return ledger_of(*(connection.execute(query.format("fencepost_")) for query in QUERIES))
    except sqlite3.Error as error:
        raise CheckFailed(f"{path} cannot be read as a ledger: {error}", next_step="check the path") from error


def ledger_of(
    fences: Iterable[Any], claims: Iterable[Any], operations: Iterable[Any], refusals: Iterable[Any]
) -> Ledger:
    return Ledger(
        [StoredFence(*_with_token(row, 2)) for row in fences],
        [ClaimRecord(*_with_token(row, 2)) for row in claims],
        [AcceptedOperation(*_with_token(row, 6)) for row in operations],
        [Refusal(*_with_token(_with_token(row, 6), 3))._replace(operations=json.loads(row[9])) for row in refusals],
    )


def _with_token(row: Any, column: int) -> list[Any]:
    """Replace the incarnation at ``column``, and the term that follows it, with one token."""
    return [*row[:column], FencingToken(row[column], row[column + 1]), *row[column + 2 :]]


def check_ledger(ledger: Ledger) -> list[str]:
    """Return one sentence for each violation of a fenced resource's guarantees (docs/guarantees.md).

    Once a token was accepted, no lower one is. No two holders share a token. An operation id is accepted only once. The
    commands of a lane are accepted in log order.
    """
    return [
        *_single_acceptance(ledger.operations),
        *_rising_claims(ledger),
        *_rising_tokens(ledger),
        *_single_holders(ledger),
        *_lane_order(ledger.operations),
    ]


def _single_acceptance(operations: list[AcceptedOperation]) -> Iterator[str]:
    first: dict[tuple[str, str], AcceptedOperation] = {}
    for operation in operations:
        before = first.setdefault((operation.resource, operation.operation_id), operation)
        if before is not operation:
            yield (
                f"{operation.resource}: operation {operation.operation_id!r} was accepted twice, under token "
                f"{before.token} of {before.holder} and again under {operation.token} of {operation.holder}"
            )


def _rising_claims(ledger: Ledger) -> Iterator[str]:
    highest: dict[str, ClaimRecord] = {}
    for claim in ledger.claims:
        before = highest.get(claim.resource)
        if before is not None and claim.token <= before.token:
            yield f"{claim.resource}: the fence went from {before.token} to {claim.token} of {claim.holder}"
            continue
        highest[claim.resource] = claim
    for fence in ledger.fences:
        last = highest.get(fence.resource)
        if last is None or (last.token, last.holder) != (fence.token, fence.holder):
            risen = "never rose" if last is None else f"rose to {last.token} of {last.holder}"
            yield f"{fence.resource}: the fence stands at {fence.token} of {fence.holder}, and by the record it {risen}"


def _rising_tokens(ledger: Ledger) -> Iterator[str]:
    """Check that no write has a lower token than the latest claim, even if that claim has no writes yet."""
    claims = sorted(ledger.claims, key=lambda claim: (claim.accepted_before, claim.sequence))
    position = 0
    highest: dict[str, FencingToken] = {}
    for operation in ledger.operations:
        while position < len(claims) and claims[position].accepted_before < operation.accepted:
            claim = claims[position]
            highest[claim.resource] = max(claim.token, highest.get(claim.resource, claim.token))
            position += 1
        before = highest.get(operation.resource)
        if before is None:
            yield f"{operation.resource}: operation {operation.operation_id!r} was accepted before any claim"
        elif operation.token < before:
            yield (
                f"{operation.resource}: operation {operation.operation_id!r} was accepted under token "
                f"{operation.token} of {operation.holder} after token {before}"
            )
        elif operation.token > before:
            yield (
                f"{operation.resource}: operation {operation.operation_id!r} was accepted under token "
                f"{operation.token}, and the fence stood at {before}"
            )
        highest[operation.resource] = max(operation.token, before or operation.token)


def _single_holders(ledger: Ledger) -> Iterator[str]:
    holders: defaultdict[tuple[str, FencingToken], set[str]] = defaultdict(set)
    for claim in ledger.claims:
        holders[claim.resource, claim.token].add(claim.holder)
    for operation in ledger.operations:
        holders[operation.resource, operation.token].add(operation.holder)
    for (resource, token), names in holders.items():
        if len(names) > 1:
            yield f"{resource}: token {token} was used by {' and '.join(sorted(names))}"


def _lane_order(operations: list[AcceptedOperation]) -> Iterator[str]:
    last: dict[tuple[str, str], AcceptedOperation] = {}
    for operation in operations:
        if not operation.lane:
            continue
        before = last.get((operation.resource, operation.lane))
        # An index is comparable only within one incarnation, because a restored cluster reuses indexes.
        place = (operation.token.incarnation, operation.log_index)
        if before is not None and place <= (before.token.incarnation, before.log_index):
            yield (
                f"{operation.resource}: lane {operation.lane!r} took index {operation.log_index} "
                f"({operation.operation_id!r}) after {before.log_index} ({before.operation_id!r})"
            )
        last[operation.resource, operation.lane] = operation
