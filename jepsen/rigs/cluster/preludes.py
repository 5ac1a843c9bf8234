"""Faults for real node processes. Each is a program that a node runs before it starts.

tests/end_to_end/test_outbox_run.py and tests/sources/test_faults.py start clusters with them.
"""

_NO_MEMORY = """
from fencepost.resources.sqlite import tables as sqlite_tables
sqlite_tables.SCHEMA = tuple(text.replace("CREATE UNIQUE INDEX", "CREATE INDEX") for text in sqlite_tables.SCHEMA)
from fencepost.resources.sqlite import adapter as sqlite
sqlite.SqliteResource._known = lambda self, connection, attempts: {}
"""

# The fence is stored correctly but accepts lower tokens. Deduplication is disabled too, because a stale write is nearly
# always a repeat and would otherwise leave no trace. The pause makes it likely that a leader is frozen just before it
# writes.
NO_FENCE = f"""{_NO_MEMORY}
sqlite.check_fence = lambda name, stored, cluster, token, holder: stored is None or token > stored.token
sqlite.SqliteResource._think = lambda self, attempts: self._pause(0.3)
"""

# The pause makes it likely that a leader is killed after an effect and before its outcome is committed.
NO_DEDUPE = f"""{_NO_MEMORY}
execute = sqlite.SqliteResource._execute
def slowly(self, token, holder, attempts):
    outcomes = execute(self, token, holder, attempts)
    self._pause(0.3)
    return outcomes
sqlite.SqliteResource._execute = slowly
"""

# A command does not wait for the earlier commands of its lane.
NO_LANES = """
from fencepost.outbox.dispatch.choosing import queue
queue.DispatchQueue._enter_lane = lambda self, name: None
def offer(self, operation):
    if self.startable(operation):
        self._enter(operation, operation)
queue.DispatchQueue.offer = offer
queue.DispatchQueue.release_lane = lambda self, name, returned: [offer(self, each) for each in returned]
"""

_IN_RELAY = """
from fencepost.jepsen.proof.planting import planted
from fencepost.sources.relay import Relay
Relay.top = 0
fault = planted(Relay.step, "if not rows:", "{}\\n    if not rows:")
fault.__enter__()
"""

# The relay reads only rows above the highest id that it has seen, so it misses a transaction that commits late.
SKIPS_LOWER_IDS = _IN_RELAY.format(
    "rows = [row for row in rows if row.id > self.top]; self.top = rows[-1].id if rows else self.top"
)

# The relay deletes rows before their commands are committed.
DELETES_BEFORE_COMMIT = _IN_RELAY.format("await self._table.settle(rows, [])")

DISK_FORGETS_IDS = """
from fencepost.machines.hosts.disk.state import DiskState
def adopt(self, head, ids, *rest, true=DiskState.adopt):
    return true(self, head, type(ids)(), *rest)
DiskState.adopt = adopt
"""
"""A machine on disk goes on from a snapshot without its ids, so a repeated command is applied again."""

DISK_NEVER_INSTALLS = """
from fencepost import SqliteMachine
SqliteMachine._replace = lambda self, draft: None
"""
"""A store on SQLite receives a copy, but keeps its old state."""

MARKS_ALWAYS_AGREE = """
from fencepost.machines.verdicts import checker, decide
decide.agree = checker.agree = lambda one, other, same_build: True
"""
"""No node notices that its outcome of an entry is not the cluster's."""

NEVER_SCANS = """
from fencepost.machines.verdicts.scans import Scans
Scans._begin_if_due = lambda self: None
"""
"""The nodes compare only the rows that commands write."""

APPLIES_ENDINGS_TWICE = """
from itertools import count
from fencepost.machines.applying import applier, endings
def forget(self, entry, ending, recalled, true=applier.ProposalApplier._deliver):
    result = true(self, entry, ending, recalled)
    self.ids.endings.pop(ending.operation_id, None)
    return result
async def repeat(self, term, commands, true=endings.MachineResource._deliver, calls=count()):
    if next(calls) % 20 == 0:
        await true(self, term, commands)
    return await true(self, term, commands)
applier.ProposalApplier._deliver, endings.MachineResource._deliver = forget, repeat
"""
"""No node remembers which endings it has delivered, and the leader delivers every twentieth batch twice."""
