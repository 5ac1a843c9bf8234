"""Some mutants are rarely caught by ordinary seeds. This module lists the faults and settings that expose them, which a
search for such a mutant tries first.
"""

from ....raft.core.level import FLOOR_LEVEL
from ...proof.plan import Parameters
from ...proof.schedule import HORIZON_S, Focus

_LOST_ANSWERS = Focus("resource.answers-lost", {"resources": "naked", "think_ms": 100, "wishes": 0})
_KILLED = Focus("process.kill-in-effect", {"resources": "naked", "think_ms": 100})
_REPEATS = Focus("resource.answers-lost", {"resources": "ledger", "think_ms": 100})
_CANCELS = Focus("operator.backlog operator.retry", {"resources": "keyed", "wishes": 1, "level": FLOOR_LEVEL})
_DIVERGED = Focus("network.long-tail", {"snapshot_entries": 0, "window_entries": 2}, "long-old-suffix")
_FAILED_SYNCS = Focus("disk.sync-fails disk.power-cut", {"snapshot_entries": 0, "segment_kib": 256})
_POWER_CUTS = Focus("disk.power-cut", {"segment_kib": 4, "snapshot_entries": 8})
_FAILING_LANES = Focus("clients.burst", {"failing": 0.3})
_SLOW_DISKS = {"sync_spread_us": 400_000, "heartbeat_ms": 100, "election_timeout_ms": 1500, "stall_bound_ms": 1000}
_CHEAP_LOG = {"snapshot_entries": 0, "window_entries": 0, "window_bytes": 0, "append_bytes_max": 1 << 20}
_SLOW_LINKS = {"delay_spread_us": 60_000}
_RATED: Parameters = {"resources": "naked", "rate": 10, "skew_s": 0, "failing": 0, "wishes": 0, "delay_spread_us": 700}
_ON_END: Parameters = {"on_end": 1, "level": FLOOR_LEVEL, "failing": 0.3, "wishes": 1, "resources": "keyed naked"}
_ENDINGS = Focus("operator.backlog", _ON_END)
_RESTORES = Focus("cluster.restore operator.backlog", _ON_END)
_RESTARTS = Focus("operator.backlog process.kill", {**_ON_END, "snapshot_entries": 8})


def _holders(kinds: str, **settings: int) -> Focus:
    usual = {"holders": 3, "heartbeat_ms": 330, "election_timeout_ms": 1000, "think_ms": 5000}
    return Focus(kinds, {"resources": "ledger", **usual, **settings})


def _answers(kinds: str, resources: str = "ledger", **settings: float) -> Focus:
    usual = {"heartbeat_ms": 330, "election_timeout_ms": 1000, "think_ms": 3000, "skew_s": 0, "level": FLOOR_LEVEL}
    return Focus(kinds, {"resources": resources, "wishes": 0, "rate": 0, **usual, **settings})


def _features(kinds: str, faults: int = 2, **settings: int | str) -> Focus:
    usual = {"think_ms": 3000, "skew_s": 0, "failing": 0, "rate": 0, "wishes": 0, "delay_spread_us": 700}
    return Focus(kinds, {"resources": "ledger", "on_dead": "continue", **usual, **settings}, faults=faults)


_WRONG_DISKS = _features("cluster.wrong-disks", 1, level=FLOOR_LEVEL)
_OLDER_SOURCE = _features("source.restore", 1, level=FLOOR_LEVEL, on_end=1)
_KEPT = _features("clients.rows cluster.restore", 3, level=FLOOR_LEVEL, keep_rows=1, resources="naked")
_SLOW_LOAD = _features("snapshot.slow-load", 1, snapshot_entries=8, retained_entries=0)
_CRASHES = _features("machine.retries machine.crash", 8, on_disk=1, snapshot_entries=20)
_BEHIND = _features("machine.retries machine.crash", 8, on_disk=1, snapshot_entries=8, retained_entries=0)
_OLD_FILES = _features("machine.retries machine.old-file", 8, on_disk=1, snapshot_entries=8)
_SHORT_LOG = {"snapshot_entries": 4, "retained_entries": 0, "election_timeout_ms": 1000, "heartbeat_ms": 330}
_OVERTAKEN = _features("machine.retries machine.slow network.flapping", 20, on_disk=1, think_ms=300, **_SHORT_LOG)
_MAJORITY = _features("machine.retries", 2, on_disk=1, votes=1, level=FLOOR_LEVEL, majority_only=1, **_SHORT_LOG)
_CHANGES = _features("machine.crash", 8, enqueues=3, on_disk=1, snapshot_entries=60)
_FAILOVERS = _features("process.step-down", 12, enqueues=6, level=FLOOR_LEVEL, snapshot_entries=60, **_SLOW_LINKS)
_RESTORED_CHANGES = _features(
    "cluster.restore", 1, enqueues=1, level=FLOOR_LEVEL, resources="keyed naked", **_SLOW_LINKS
)

RARE = {
    "votes in a joint configuration are counted among the new voters only": Focus(
        "network.partition", {"delay_spread_us": 700, "sync_spread_us": 100_000}, "joint-committed", nodes=5
    ),
    "a candidate's log is not compared": _DIVERGED,
    "logs are compared by length before term": _DIVERGED,
    "the previous entry's term is not compared": Focus(hard_state="figure-8"),
    "members are changed before the leader has committed in its term": Focus("membership.at-election", _SLOW_DISKS),
    "members are changed while another change is not committed": Focus("membership.add", _SLOW_LINKS),
    "absent or lagging learners are promoted": Focus("membership.absent"),
    "a received snapshot keeps a log that conflicts with it": Focus(hard_state="snapshot-conflicting-suffix"),
    "a snapshot is labelled with the newest configuration": Focus(
        "membership.replace", {"snapshot_entries": 1, **_SLOW_LINKS}
    ),
    "a follower forgets how much of a snapshot it has": Focus(
        "membership.add", {"snapshot_entries": 8, "retained_entries": 0, "chunk_bytes": 300}
    ),
    "a vote is not saved before the answer": Focus("process.contest", {"pre_vote": 0}, "long-old-suffix", nodes=5),
    "entries of old terms are committed by counting": Focus("clients.read-at-election", hard_state="figure-8"),
    "a transfer is never given up": Focus(
        "membership.transfer network.loss clients.read-at-old-leader", {"election_timeout_ms": 2400}
    ),
    "a late refusal is taken for a loss": Focus("network.reordering network.duplication", {"in_flight_max": 64}),
    "a snapshot is taken before its index is applied": Focus(
        "process.kill", {"snapshot_entries": 4, "window_entries": 2}, "high-term-isolated"
    ),
    "reads are not confirmed by a quorum": Focus("clients.read-at-old-leader"),
    "reads are answered before the leader has committed in its term": Focus("clients.read-at-election", _SLOW_LINKS),
    "a failed sync counts as a success": _FAILED_SYNCS,
    "the cache is believed after a failed sync": _FAILED_SYNCS,
    "a failed sync is forgotten": _FAILED_SYNCS,
    "corruption is treated as a torn write": Focus("disk.rot"),
    "the checksum of a body is not compared": Focus("disk.rot"),
    "a record is not synced": _POWER_CUTS,
    "a snapshot is not synced before it gets its name": _POWER_CUTS,
    "a volume is not synced": _POWER_CUTS,
    "a name is not synced": _POWER_CUTS,
    "truncated entries are read back": _DIVERGED,
    "the checksum of a frame is not compared": Focus("network.corruption"),
    "a wiped node ignores that a member disowns it": Focus("cluster.lose-volumes"),
    "a node forgets its exclusion when it restarts": Focus("cluster.lose-volumes"),
    "origins are not compared": Focus("cluster.restore-mixed"),
    "a restore does not record its backup": Focus("cluster.restore-mixed"),
    "a known command is added again": Focus("clients.same-id", _SLOW_LINKS),
    "a dispatched naked command is retried after a failover": _KILLED,
    "a cancel does not wait for the running attempt": _CANCELS,
    "a possibly applied command is cancelled at once": _CANCELS,
    "authority is never revoked": Focus("process.block-effects process.step-down"),
    "an effect that needs a committed dispatch does not wait for it": _KILLED,
    "a failed lane head moves to the end of its lane": _FAILING_LANES,
    "a batch continues a lane after a failure": _FAILING_LANES,
    "a lane skips a command in doubt": Focus("resource.zombie", _KILLED.settings),
    "a naked attempt without a response is retried": _LOST_ANSWERS,
    "a paused resource is sent more commands": Focus("operator.pause", {"level": FLOOR_LEVEL}),
    "an attempt that waited for its dispatch ignores a pause": Focus(
        "operator.pause", {"level": FLOOR_LEVEL, "resources": "keyed", "think_ms": 3000, **_SLOW_LINKS}
    ),
    "a reloaded resource is replaced while its calls are running": Focus("operator.reload"),
    "attempts do not count against the rate": Focus("clients.burst", _RATED),
    "a new leader starts with a full burst": Focus("clients.burst membership.transfer", _RATED),
    "deadlines never expire": Focus("resource.down", {"wishes": 1, "think_ms": 100}),
    "an overwritten proposal is reported as committed": Focus(
        "network.long-tail", {"snapshot_entries": 0, "election_timeout_ms": 2400}
    ),
    "a resource does not deduplicate": _REPEATS,
    "a resource forgets what it has accepted": _REPEATS,
    # Large state machines, and those on disk
    "a slow load starts again once its snapshot is deleted": _SLOW_LOAD,
    "no log is kept for a member that is silent while it loads": _SLOW_LOAD,
    "the log is kept for a slow member without limit": _SLOW_LOAD,
    "a machine is not synced before the log is compacted": _CRASHES,
    "a replay applies commands again": _CRASHES,
    "results are not taken from bookmarks": _CRASHES,
    "bookmarks are deleted before a snapshot covers them": _CRASHES,
    "a snapshot is sent without the machine's files": _BEHIND,
    "a machine goes on from an outdated file": _OLD_FILES,
    "a member that has lost its file does not ask for it": _OLD_FILES,
    "subscribers get rejected commands": _CRASHES,
    "the version rises before every member has it": _features("machine.retries machine.upgrade", 8, on_disk=1),
    "the version rises while a member is disconnected": _features(
        "machine.retries machine.upgrade network.one-way", 8, on_disk=1
    ),
    "a batch's results are used after a snapshot has replaced the state": _OVERTAKEN,
    "a restarted node does not know that its machine's file is committed": _MAJORITY,
    "a copy waits for the vote of the node that needs it": _MAJORITY,
    # What a state machine enqueues
    "a replay from bookmarks loses its commands": _CHANGES,
    "a rolled-back change keeps its commands": _CHANGES,
    "a change's commands are queued in reverse": _CHANGES,
    "a command with a used id is dropped": _CHANGES,
    "default ids repeat after a restore": _features("cluster.restore", 1, enqueues=6, level=FLOOR_LEVEL),
    "a machine's cancellation is dropped": _CHANGES,
    "a machine cancels before the restore has marked the command": _RESTORED_CHANGES,
    "a command starts while its cancellation is in the queue": _CHANGES,
    "an ending is not deduplicated": _FAILOVERS,
    "delivered endings are not in a snapshot": _FAILOVERS,
    "an ending is forgotten too early": _FAILOVERS,
    # Leases and scopes
    "a scope's token is the term": _holders("holder.drift"),
    "a scope's token ignores a restore": _holders("holder.restore"),
    "the last in line gets the scope": _holders("holder.drift"),
    "a resignation does not wait for the holder": _holders("holder.resign"),
    "a delayed checkpoint replaces a newer one": _holders("holder.requests-repeated"),
    "a new leader gives leases half their time": _holders("holder.kill membership.transfer"),
    "inherited leases never expire": _holders("holder.kill membership.transfer"),
    "a lease is renewed after its expiry was proposed": _holders(
        "holder.pause holder.requests-repeated", sync_spread_us=300_000, stall_bound_ms=1000
    ),
    "a renewal is confirmed without a majority": _holders(
        "holder.leader-replaced holder.pause", pre_vote=1, lease_reads=0
    ),
    "a holder counts from the reply": _holders("holder.replies-late"),
    "a holder relies on being told of its loss": _holders("holder.pause"),
    "a guard compares only incarnations": _holders("holder.pause"),
    # Operators' requests, restores and unusual clients
    "a redriven command is queued twice": _answers("operator.backlog", "naked", failing=0),
    "a restored naked command is executed again": _answers("cluster.restore", "naked"),
    "a restored command that misses its deadline is called dead": _answers("cluster.restore cluster.force"),
    "a restored keyed command is sent past its horizon": _answers(
        "cluster.restore cluster.force", "keyed", horizon_s=HORIZON_S
    ),
    "a cancel relies on the most recent activations": _answers("operator.many-claims", "ledger wide", queryable=0),
    "a lagging node answers that a command is dead": _answers("operator.lagging-node"),
    "a refusal hides an earlier unknown outcome": _answers("clients.late-retry", retention_s=2),
    "a forgotten id is taken for new": _answers("clients.late-retry"),
    "subscribers get repeated and refused proposals": _answers("clients.subscribers"),
    "proposals are not checked before the log": _answers("clients.garbage"),
    "a proposal of an unknown format in the log stops the node": Focus(hard_state="long-old-suffix"),
    # Follow-ups
    "on_end is not recorded": _ENDINGS,
    "follow-ups get no index": _ENDINGS,
    "an entry that ends many commands creates one follow-up": _ENDINGS,
    "a dead letter that stays dead ends again": _RESTORES,
    "all endings of a command have one id": _ENDINGS,
    "a restore renames a follow-up": _RESTORES._replace(settings={**_ON_END, "resources": "keyed ledger"}),
    "the last ending has no lane": _ENDINGS,
    "on_end_in_lane is ignored": _ENDINGS,
    "the newest follow-up goes first": _ENDINGS,
    "waiting follow-ups are not in a snapshot": _RESTARTS,
    # A log or a source that goes back in time
    "a stamp is handed out before it is committed": _features("clients.rows", level=FLOOR_LEVEL, **_SLOW_LINKS),
    "a stamp is confirmed before it is stored": _features("clients.rows", level=FLOOR_LEVEL),
    "a log that lacks unfinished commands goes on": _WRONG_DISKS,
    "the first leader does not wait for its sources": _features(
        "cluster.wrong-disks", 1, level=FLOOR_LEVEL, resources="keyed"
    ),
    "clients write before the first comparison": _WRONG_DISKS,
    "an older log is accepted beside a fence": _WRONG_DISKS,
    "an older log sends commands of used lanes": _WRONG_DISKS,
    "an older log is not noticed": _WRONG_DISKS,
    "a current log is taken for an older one": _features("clients.rows process.kill", 4, level=FLOOR_LEVEL),
    "a restored source is not noticed": _features("source.restore", 1, level=FLOOR_LEVEL),
    "a row of a restored source is taken for a repeat": _OLDER_SOURCE,
    "an accepted loss frees its id": _OLDER_SOURCE,
    "a row that has come back counts as lost": _OLDER_SOURCE,
    "a row that has come back needs an operator": _OLDER_SOURCE,
    "a new row is taken for the lost one with its number": _OLDER_SOURCE,
    "the first lost rows are overlooked": _OLDER_SOURCE,
    "lost cancellations are not listed": _OLDER_SOURCE,
    "the follow-ups of a lost row are not listed": _OLDER_SOURCE,
    "the command of a lost row starts": _OLDER_SOURCE,
    "an accepted command stays held": _OLDER_SOURCE,
    "an acceptance does not cancel": _OLDER_SOURCE,
    "an abandoned command gets a follow-up": _OLDER_SOURCE,
    "a lost connection starts no check of the ledgers": _OLDER_SOURCE,
    "the effect of a lost row is redone": _OLDER_SOURCE,
    "a lane is redone out of order": _OLDER_SOURCE,
    "a redone success is not reported": _OLDER_SOURCE,
    "an effect that is lost without an error is overlooked": _features(
        "resource.restored", level=FLOOR_LEVEL, think_ms=300
    ),
    "endings are not kept": _KEPT._replace(settings={**_KEPT.settings, "resources": "ledger", "failing": 0.3}),
    "a restore does not report the rows that it lost": _KEPT._replace(settings={**_KEPT.settings, "keep_rows": 0}),
    "kept rows are not entered": _KEPT,
    "kept rows count as never sent": _KEPT,
    "kept cancellations are not repeated": _KEPT._replace(settings={**_KEPT.settings, "resources": "ledger"}),
    # Features that meet
    "a command is executed to find out whether it can be cancelled": _features(
        "operator.backlog process.step-down", 20, level=FLOOR_LEVEL, queryable=0
    ),
    "a client sends a command before the earlier ones of its lane are committed": _features(
        "clients.pipeline", max_pending=4
    ),
    "a row overtakes one that met a backlog limit": _features("clients.rows", max_pending=4),
    "one lane's Retry-After holds its effect": _features("resource.partly-broken"),
    "scheduled rows that find no room keep out due ones": _features("clients.rows", max_pending=8),
    "a scheduled command does not wait for the read of cancellations": _features("clients.rows", 4),
    "cancellations wait behind other rows": _features("clients.rows", 4),
    "a cancellation is deleted without its command's row": _features("clients.rows", 4),
    "a cancelled command expires": _features("clients.rows", 4),
    "a restored lane runs a command that it has passed": _features(
        "cluster.restore", 1, queryable=1, level=FLOOR_LEVEL
    ),
    "retries starve behind new commands": _features("resource.partly-broken", 1),
    "interrupted commands stay together": _features("process.kill-again", resources="keyed", think_ms=100),
    "an ended command drops its cancel request": _ENDINGS,
    "a redrive of many overrides a cancel request": _ENDINGS,
    "two commands of a lane run side by side": _features("clients.rows", one_per_lane=1, resources="keyed"),
    "health hides a blocked lane": _features("process.kill-in-effect", 5, resources="naked", think_ms=300),
    "health hides an undefined effect": _features("clients.burst", 0, lacking="nodes"),
    "health hides a command that is turned away": _features("clients.burst", 0, lacking="resource", **_CHEAP_LOG),
    "each further attempt counts as progress": _features("resource.partly-broken", stall_after_s=2),
    "a backlog that drains counts as stalled": _features("clients.burst", 8, rate=10, stall_after_s=2),
    "the time of a pause counts towards a stall": _features(
        "operator.pause", 3, stall_after_s=1, resources="keyed", delay_spread_us=60_000
    ),
    "commands behind scheduled ones keep out due rows": _features("clients.rows", max_pending=8),
}
