"""The rules for a ledger that shares its database with sources, when another server takes the database's address.

The new server may lack rows whose commands are about to start, and may have given their numbers to somebody else. So
the ledger's commands wait until those sources have been compared on that server. The log remembers which sources
these are, because a new leader may be unable to reach them. Its record has the server as ``history``, and the sources
as ``accepted``.
"""

from ...raft.node.apply.counterparts import Counterpart
from .events import Action, LedgerAnswered, LogState, Refuse, Store, Why, server_key, source_key


def ledger_answered(log: LogState, event: LedgerAnswered) -> list[Action]:
    record = log.record(key := server_key(event.name))
    beside = [name for name in record.accepted if name in event.sources]
    for name in beside:
        if (event.sources[name] or record.history) != event.server:
            is_apart = event.sources[name] and name in event.confirmed
            return [Refuse(Why.SERVERS_DIFFER if is_apart else Why.SERVER_UNCOMPARED, source_key(name))]
    sources = sorted({*beside, *(name for name, server in event.sources.items() if server == event.server)})
    return [Store(key, Counterpart(history=event.server, accepted=tuple(sources)))]
