"""Logs with deliveries, and their targets."""

from collections import Counter
from dataclasses import dataclass

from fencepost import Outbox, Record

from .support import logs


@dataclass
class Moved:
    cents: int


class Target:
    """A provider that recognises a repeated id."""

    def __init__(self, outbox=None, name="target", kind=Moved, delivery=None, guarantee="keyed", **resource):
        self.outbox, self.taken, self.calls, self.failure = outbox or Outbox(), {}, Counter(), lambda record: None
        self.outbox.handlers(name, guarantee=guarantee, allow_duplicates=guarantee == "naked", **resource)

        @self.outbox.effect(name, resource=name, payload=Record[kind])
        async def take(context, record):
            await self.delay()
            if error := self.failure(record):
                raise error
            self.calls[context.operation_id] += 1
            self.taken.setdefault(context.operation_id, record)

        self.effect = self.outbox.deliver(take, **delivery or {})

    async def delay(self):
        """A test replaces this to hold the calls."""

    @property
    def offsets(self):
        return sorted(each.offset for each in self.taken.values())


def delivering_to(target, nodes=3, record_type=Moved, **log):
    return logs(nodes, log={"record_type": record_type, **log}, outbox=target.outbox)


async def fill(log, count, streams=3):
    return await log.append(*map(Moved, range(count)), stream=[f"s{n % streams}" for n in range(count)])


async def status_of(cluster):
    async with cluster.client() as client:
        return await client.status()


async def findings_in(cluster):
    return {(each.subject, each.name, each.cause): each for each in (await status_of(cluster)).findings}
