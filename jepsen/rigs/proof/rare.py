"""Some mutants are rarely caught by ordinary seeds. This module lists the faults and settings that expose them, which a
search for such a mutant tries first.
"""

from __future__ import annotations

from ...proof.mutants import answers, features, follow_ups, scopes
from ...proof.plan import Parameters
from ...proof.schedule import Focus

_LOST_ANSWERS = Focus("resource.answers-lost", {"resources": "naked", "think_ms": 100, "wishes": 0})
_KILLED = Focus("process.kill-in-effect", {"resources": "naked", "think_ms": 100})
_REPEATS = Focus("resource.answers-lost", {"resources": "ledger", "think_ms": 100})
_CANCELS = Focus("operator.backlog operator.retry", {"resources": "keyed", "wishes": 1, "level": 4})
_DIVERGED = Focus("network.long-tail", {"snapshot_entries": 0, "window_entries": 2}, "long-old-suffix")
_FAILED_SYNCS = Focus("disk.sync-fails disk.power-cut", {"snapshot_entries": 0, "segment_kib": 256})
_POWER_CUTS = Focus("disk.power-cut", {"segment_kib": 4, "snapshot_entries": 8})
_FAILING_LANES = Focus("clients.burst", {"failing": 0.3})
_SLOW_DISKS = {"sync_spread_us": 400_000, "heartbeat_ms": 100, "election_timeout_ms": 1500, "stall_bound_ms": 1000}
_SLOW_LINKS = {"delay_spread_us": 60_000}
_RATED: Parameters = {"resources": "naked", "rate": 10, "skew_s": 0, "failing": 0, "wishes": 0, "delay_spread_us": 700}

RARE = {
    **{
        mutant.name: focus for part in (scopes, answers, follow_ups, features) for mutant, focus in part.FOCUSED.items()
    },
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
    "a paused resource is sent more commands": Focus("operator.pause", {"level": 3}),
    "an attempt that waited for its dispatch ignores a pause": Focus(
        "operator.pause", {"level": 3, "resources": "keyed", "think_ms": 3000, **_SLOW_LINKS}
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
}
