"""Reads the ledger of a resource, given its settings."""

from fencepost.jepsen.rigs.ledgers import file, postgres, redis, s3
from fencepost.resources.common.ledger.audit import read_ledger


async def ledger_of(settings, environment):
    """What the resource has recorded, or None for a kind that keeps no ledger."""
    match settings.kind:
        case "sqlite":
            return read_ledger(settings.path)
        case "file":
            return file.read_ledger(settings.path, settings.name)
        case "postgres":
            return await postgres.read_ledger(settings.address(environment), settings)
        case "redis":
            return await redis.read_ledger(settings.address(environment), settings.name, settings.tls(environment))
        case "s3":
            return await s3.read_ledger(*settings.access(environment), settings.name)
    return None
