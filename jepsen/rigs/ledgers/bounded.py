"""Reads the ledger that file and S3 resources store as one document."""

from collections.abc import Sequence
from typing import Any

from ....base.token import FencingToken
from ....resources.common.ledger.bounded_ledger import BoundedLedger, Record, _Claim, _Refusal
from ....resources.common.ledger.records import AcceptedOperation, ClaimRecord, Ledger, Refusal


def read_bounded(resource: str, ledger: BoundedLedger) -> Ledger:
    """The records of a ledger that has just been loaded."""
    stored = ledger._stored
    return Ledger(
        fences=[] if ledger.fence is None else [ledger.fence],
        claims=[
            ClaimRecord(place, resource, _token(each), each.holder, each.accepted_before, int(each.claimed_ns))
            for place, each in enumerate(stored.claims, stored.claims_forgotten + 1)
        ],
        operations=sorted(_accepted(resource, each) for each in stored.operations),
        refusals=read_refusals(resource, stored.refusals),
    )


def _accepted(resource: str, record: Record) -> AcceptedOperation:
    return AcceptedOperation(
        record.accepted,
        resource,
        record.operation_id,
        record.effect,
        record.lane,
        int(record.index),
        _token(record),
        record.holder,
        record.attempt,
        record.digest,
        record.result,
        int(record.applied_ns),
    )


def read_refusals(resource: str, rows: Sequence[Sequence[Any]]) -> list[Refusal]:
    """Convert rows that :meth:`BoundedLedger.refuse` returned to :class:`Refusal` objects."""
    return [
        Refusal(
            sequence,
            resource,
            int(row.refused_ns),
            _token(row),
            row.holder,
            FencingToken(int(row.stored_incarnation), int(row.stored_term)),
            row.stored_holder,
            row.operations,
            row.reason,
        )
        for sequence, row in enumerate(map(_Refusal._make, rows), 1)
    ]


def _token(record: Record | _Claim | _Refusal) -> FencingToken:
    return FencingToken(int(record.incarnation), int(record.term))
