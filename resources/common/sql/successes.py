"""Decides which of the log's successes a SQL ledger has lost. No I/O.

The statement ``FIND_MISSING`` of each dialect reads the fence and the records from one snapshot. It gives one row for
each success that has no finished record. If there is no such success, it gives one row with only the fence.
"""

import json
from collections.abc import Iterable, Sequence
from typing import Any

from ....base.token import FencingToken
from ....outbox.capabilities import Success
from ....outbox.resource import QueryStatus
from ..errors import unavailable
from ..ledger.query import would_be_kept


def ids_of(successes: Sequence[Success]) -> str:
    """The operation ids as JSON, which every driver can send as one parameter."""
    return json.dumps([each.operation_id for each in successes], ensure_ascii=False)


def lanes_of(successes: Sequence[Success]) -> str:
    return json.dumps([each.lane for each in successes], ensure_ascii=False)


def check_primary(resource: str, read_only: bool) -> None:
    """Raise :class:`ResourceUnavailable` for a standby or a retired server, which may lack the primary's records."""
    if read_only:
        raise unavailable(resource, "its database is read-only, and may lag", "connect to the primary")


def judge_successes(
    successes: Sequence[Success], rows: Iterable[Any] | None, cluster: str, claimed: FencingToken | None
) -> list[QueryStatus]:
    """One answer for each success. ``rows`` are those of ``FIND_MISSING``, or None if the database has no ledger."""
    if rows is None:
        return [QueryStatus.NOT_APPLIED] * len(successes)
    answers = [QueryStatus.APPLIED] * len(successes)
    for owner, incarnation, term, number, unfinished, forgotten_incarnation, forgotten_index in rows:
        if owner not in (None, cluster):
            return [QueryStatus.UNKNOWN] * len(successes)
        if number is None:
            continue
        success = successes[number]
        # A later leader may have pruned the records of commands that this node still remembers.
        deposed = owner is not None and (claimed is None or (incarnation, term) > claimed)
        kept = would_be_kept(success.incarnation, success.position, (forgotten_incarnation, forgotten_index))
        answers[number] = QueryStatus.NOT_APPLIED if kept and not (deposed or unfinished) else QueryStatus.UNKNOWN
    return answers
