"""Contexts for calling a handler directly in a unit test."""

import time
from collections.abc import Mapping

from ...base.logs import get_logger
from ...base.metadata import check_metadata
from ...base.operation_ids import new_operation_id
from ...base.times import Duration, seconds
from ...base.token import FencingToken
from ...outbox.handlers import EffectContext


def effect_context(
    operation_id: str | None = None,
    *,
    attempt: int = 1,
    token: FencingToken | None = None,
    metadata: Mapping[str, str] | None = None,
    effect: str = "effect",
    lane: str = "",
    index: int = 1,
    holder: str = "test",
    cluster_id: str = "test",
    timeout_s: Duration = 30,
) -> EffectContext:
    """A handler's first argument. By default it is the first attempt of a new command, under token 1.1."""
    operation_id, token = operation_id or new_operation_id(), token or FencingToken(1, 1)
    check_metadata(metadata or {})
    return EffectContext(
        operation_id=operation_id,
        index=index,
        entry_term=token.term,
        token=token,
        attempt=attempt,
        deadline=time.monotonic() + seconds(timeout_s),
        log=get_logger("fencepost.testing").bind(effect=effect, operation=operation_id, attempt=attempt),
        effect=effect,
        lane=lane,
        holder=holder,
        cluster_id=cluster_id,
        metadata=dict(metadata or {}),
    )
