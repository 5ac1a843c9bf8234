"""The exchange of stamps, by which the log and a source each record how far the other had got.

Terms and indexes prove nothing, because a log that has forgotten can reach any of them again. A stamp has a rising
serial, and a log issues one only after a comparison has allowed it:

1. The log commits some rows' commands, and then records a new serial as ``issued``.
2. The source stores that stamp, in the transaction that deletes the rows.
3. The log records the serial as ``confirmed``.

Each step begins when the one before it is durable. Whatever crashes, ``confirmed <= stored <= issued`` therefore holds,
unless one side has gone back in time.
"""

from msgspec.structs import replace

from ...raft.node.apply.counterparts import Forgetting
from ..table import Stamp
from .events import Action, LogState, StampStored, StampWanted, Store, UseStamp, source_key


def issue(log: LogState, event: StampWanted) -> list[Action]:
    record, stored = log.record(key := source_key(event.name)), event.stored
    # Use the cluster time as the serial if possible, so that two logs never issue the same one and kept rows are dated.
    serial = max(record.issued + 1, stored.serial + 1, log.now_ns)
    history = stored.history or record.history or f"{event.holder}/{event.name}"
    stamp = Stamp(history, log.owner.incarnation, serial, event.unfinished, stored.taken + event.rows)
    forgetting = (record.forgetting or Forgetting()) if event.keep_ns else None
    if forgetting and log.now_ns >= forgetting.since_ns + event.keep_ns:
        forgetting = Forgetting(forgetting.next, event.remembers_from, log.now_ns)
    record = replace(
        record,
        history=history,
        incarnation=stamp.incarnation,
        issued=serial,
        confirmed=min(record.confirmed, stored.serial),
        taken=stamp.taken,
        lead_ns=max(record.lead_ns, serial - log.now_ns) if record.receipts_from else 0,
        forgetting=forgetting,
        # The new stamp overwrites the evidence, so a later comparison would no longer find these disagreements.
        disagreements=tuple(replace(each, lasting=True) for each in record.disagreements),
        accepted=(),
    )
    return [Store(key, record), UseStamp(stamp)]


def confirm(log: LogState, event: StampStored) -> list[Action]:
    key = source_key(event.name)
    return [Store(key, replace(log.record(key), confirmed=event.stamp.serial, taken=event.stamp.taken))]
