"""Reads the ledger of a Redis resource."""

from typing import Any

from ....base.errors import CheckFailed
from ....resources.common.ledger.records import AcceptedOperation, ClaimRecord, Ledger, Refusal, StoredFence
from ....resources.common.tls import ClientTls
from ....resources.redis.connection import pool_of
from ....resources.redis.script import KEYS, key_prefix, token_of, unpack


async def read_ledger(url: str, resource: str, tls: ClientTls | None = None) -> Ledger:
    """Everything that the server holds about ``resource``, read in one step; nothing is written.

    Raises :class:`CheckFailed` if the server cannot be read.
    """
    from redis.asyncio import Redis
    from redis.exceptions import RedisError

    fence, operations, _, claims, refusals, *_ = (key_prefix(resource) + key for key in KEYS)
    try:
        pool = await pool_of(url, tls, socket_timeout=60)
        async with Redis.from_pool(pool) as server, server.pipeline(transaction=True) as pipe:
            pipe.hmget(fence, "cluster", "token", "holder")
            pipe.lrange(claims, 0, -1)
            pipe.hgetall(operations)
            pipe.lrange(refusals, 0, -1)
            stored, claimed, applied, refused = await pipe.execute()
    except (RedisError, OSError) as error:
        raise CheckFailed(
            f"the server cannot be read as a ledger: {error}", next_step="check the address and the permissions"
        ) from error
    return Ledger(
        fences=[]
        if stored[0] is None
        else [StoredFence(resource, stored[0].decode(), token_of(stored[1]), stored[2].decode())],
        claims=[_claim(place, resource, unpack(each)) for place, each in enumerate(claimed, 1)],
        operations=sorted(_operation(resource, key, unpack(each)) for key, each in applied.items()),
        refusals=[_refusal(place, resource, unpack(each)) for place, each in enumerate(refused, 1)],
    )


def _claim(place: int, resource: str, row: list[Any]) -> ClaimRecord:
    token, holder, accepted_before, now = row
    return ClaimRecord(place, resource, token_of(token), holder.decode(), accepted_before, int(now))


def _operation(resource: str, operation_id: bytes, row: list[Any]) -> AcceptedOperation:
    accepted, digest, effect, lane, index, token, holder, number, now, result = row
    return AcceptedOperation(
        accepted,
        resource,
        operation_id.decode(),
        effect.decode(),
        lane.decode(),
        int(index),
        token_of(token),
        holder.decode(),
        number,
        digest,
        result,
        int(now),
    )


def _refusal(place: int, resource: str, row: list[Any]) -> Refusal:
    now, token, holder, stored, stored_holder, operations, reason = row
    return Refusal(
        place,
        resource,
        int(now),
        token_of(token),
        holder.decode(),
        token_of(stored),
        stored_holder.decode(),
        [each.decode() for each in operations],
        reason.decode(),
    )
