"""Derives a plan from a seed: cluster size, starting state and faults.

Each run uses only a few kinds of fault. With all kinds at once, each would interrupt the others before they had an
effect.
"""

from random import Random
from types import MappingProxyType
from typing import Any, NamedTuple

from ...base.units import MILLISECOND, SECOND
from ...raft.core.level import FLOOR_LEVEL, SUPPORTED_LEVEL
from ..sim.streams import stream
from .faults import KINDS
from .faults.kind import log_uniform
from .initial_states import INITIAL_STATES
from .plan import Fault, Parameters, Plan


class Scale(NamedTuple):
    """How long runs are."""

    safety_ns: int = 16 * SECOND
    """The mean duration of the fault phase. Actual durations are 0.5 to 1.5 times this."""
    quiet_heartbeats: int = 1000
    """The mean length of the fault-free phase. It is given in heartbeats, because they dominate the cost of simulating
    it.
    """
    pace_ns: int = 1100 * MILLISECOND
    """The mean time between two faults."""


class Focus(NamedTuple):
    """Overrides the parts of a plan that the seed would otherwise choose."""

    kinds: str = ""
    """The kinds of fault, separated by spaces."""
    settings: Parameters = MappingProxyType({})
    hard_state: str = ""
    nodes: int = 3
    """The number of nodes; 0 lets the seed choose."""
    faults: int | None = None
    """The most faults, for kinds that submit many commands."""
    starts_empty: bool = False


NO_FOCUS = Focus(nodes=0)
USUAL = Scale()
SHORT = Scale(quiet_heartbeats=12)
"""The durations for runs with a short fault-free phase. Such runs are used for mutants, because a mutant is caught
during the faults or the recovery, if at all.
"""

OFTEN = {"resource.zombie": 0.65, "membership.in-partition": 0.3}
"""The minimum share of runs that include these kinds of fault."""
INITIAL_STATE_SHARE = 0.4
FIVE_SHARE = 0.35
SINGLE_SHARE = 0.17
"""The share of one node among the runs that start empty. The difficult initial states need several."""
CLIENTS_MAX = 4
TIMES_MS = ((100, 1000), (330, 1000), (500, 1500), (500, 1500), (660, 2000), (800, 2400))
"""The (heartbeat interval, election timeout) pairs from which a plan chooses."""
HOLDERS = 3
HOLDERS_EVERY = 16
"""Every sixteenth seed also runs client processes that hold scopes, and injects faults into those processes too."""
ON_END_EVERY = 4
"""Every fourth seed uses follow-ups, if its cluster starts empty."""
PRIORITIES_EVERY = 20
"""Every twentieth seed gives its nodes priorities."""
LACKING = {0: "resource", 50: "nodes"}
"""Who lacks an effect for a while after healing, by the last two digits of the seed."""
HOLDER_KINDS = [name for name in KINDS if name.startswith("holder.")]
MACHINE_KINDS = [name for name in KINDS if name.startswith("machine.")]
ON_DISK_SHARE = 0.25
"""The share of machines on disk among the runs that start empty and have no holders. They get faults of their own."""
VOTES_SHARE = 0.5
"""The share of the machines on disk whose results wait for votes."""
ENQUEUES_SHARE = 0.4
"""The share of machines that enqueue, among the runs that start empty and without holders."""
KEEP_ROWS_SHARE = 0.7
"""A run gets this second chance of keeping its rows, as a source does by default. So nine in ten do, if they can."""
MAJORITY_ONLY_SHARE = 0.6
"""The share of runs that try to heal only a majority. Some have no voter to spare, so about half of all runs do it."""
SLOW_LOAD = "snapshot.slow-load"
SLOW_LOAD_SHARE = 0.08
DISASTERS = ("cluster.restore", "cluster.force", "cluster.lose-volumes", "cluster.restore-mixed")
FORGETTING = ("cluster.wrong-disks", "source.restore")
EXTRAS = {
    "operator.backlog": 0.12,
    "operator.lagging-node": 0.06,
    "operator.pause": 0.15,
    "operator.reload": 0.12,
    "operator.many-claims": 0.06,
    "clients.garbage": 0.1,
    "clients.subscribers": 0.1,
    "clients.late-retry": 0.2,
    "cluster.upgrade": 0.7,
    **dict(zip(DISASTERS, (0.08, 0.08, 0.04, 0.04), strict=True)),
    "operator.retry": 0.12,
    "operator.different-files": 0.2,
    "clients.rows": 0.3,
    "clients.pipeline": 0.3,
    "resource.partly-broken": 0.3,
    **dict.fromkeys(FORGETTING, 0.07),
}
"""The share of runs that get one extra fault of each of these kinds. Such a fault waits for an active leader."""
DRAWN_APART = {*HOLDER_KINDS, *MACHINE_KINDS, SLOW_LOAD, *EXTRAS}
ROWS_AT_LOSS_SHARE = 0.6
"""A run that loses data gets this second chance of having rows in its source."""
HORIZON_S = 20
"""The deduplication horizon of the keyed resource, in runs that set one."""

DIRECTED = {
    **{name: Focus(name, {"holders": HOLDERS * (name in HOLDER_KINDS), "think_ms": 300}) for name in KINDS},
    **{name: Focus(hard_state=name) for name in sorted(INITIAL_STATES)},
    **{name: Focus(name, faults=3) for name in ("clients.rows", "clients.pipeline", "resource.partly-broken")},
    **{name: Focus(name, {"on_disk": 1}) for name in MACHINE_KINDS},
    SLOW_LOAD: Focus(SLOW_LOAD, {"snapshot_entries": 8}, faults=1),
    "observed.stale-holder": Focus("holder.pause", {"holders": HOLDERS}),
    "observed.upgrade": Focus("cluster.upgrade", {"level": FLOOR_LEVEL}),
}
DIRECTED_SEEDS = range(900_000_000, 900_000_000 + 20 * len(DIRECTED))
"""Seeds reserved for coverage. Each of them always produces one particular kind of fault or initial state."""


def plan_of(seed: int, scale: Scale = USUAL, *, nodes: int | None = None, focus: Focus = NO_FOCUS) -> Plan:
    """The plan for a seed. ``nodes`` overrides the number of nodes without changing anything else."""
    if seed in DIRECTED_SEEDS and focus is NO_FOCUS:
        focus = list(DIRECTED.values())[DIRECTED_SEEDS.index(seed) % len(DIRECTED)]
    holders = HOLDERS if focus is NO_FOCUS and seed % HOLDERS_EVERY == 2 else 0
    shape, content = stream(seed, "shape"), stream(seed, "faults")
    size = shape.random()
    hard_state = shape.choice(sorted(INITIAL_STATES)) if shape.random() < INITIAL_STATE_SHARE else ""
    starts_empty = focus.starts_empty or focus.settings.get("on_disk") or focus.settings.get("enqueues")
    hard_state = "" if starts_empty else focus.hard_state or hard_state
    drawn = 5 if size < FIVE_SHARE else 1 if size > 1 - SINGLE_SHARE and not hard_state else 3
    clients = shape.randint(2, CLIENTS_MAX)
    safety_ns = _around(shape, scale.safety_ns)
    settings: dict[str, Any] = _settings(stream(seed, "settings")) | {"holders": holders}
    settings["lacking"] = LACKING.get(seed % 100, "")
    settings["keep_rows"] |= focus is NO_FOCUS and stream(seed, "kept rows").random() < KEEP_ROWS_SHARE
    machine = stream(seed, "state machine")
    settings["on_disk"] = int(machine.random() < ON_DISK_SHARE and focus is NO_FOCUS and not (hard_state or holders))
    if focus is not NO_FOCUS:
        # A limit, or smaller batches, would thin out the commands that a focus relies on.
        settings |= {"max_pending": 0, "one_per_lane": 0, "lacking": "", **focus.settings}
    settings.setdefault("votes", int(settings["on_disk"] and stream(seed, "votes").random() < VOTES_SHARE))
    may_enqueue = focus is NO_FOCUS and not (hard_state or holders)
    settings.setdefault("enqueues", int(may_enqueue and stream(seed, "enqueues").random() < ENQUEUES_SHARE))
    ends_short = focus is NO_FOCUS and stream(seed, "ending").random() < MAJORITY_ONLY_SHARE
    settings.setdefault("majority_only", int(ends_short))
    on_end = settings.get("on_end", focus is NO_FOCUS and seed % ON_END_EVERY == 3)
    settings["on_end"] = int(on_end and not hard_state)
    settings["on_end_in_lane"] = int(settings["on_end"] and seed // ON_END_EVERY % 2 == 0)
    settings.setdefault("priorities", int(focus is NO_FOCUS and seed % PRIORITIES_EVERY == 17))
    quiet_ns = _around(shape, scale.quiet_heartbeats * settings["heartbeat_ms"] * MILLISECOND)
    for needed in INITIAL_STATES[hard_state].needs if hard_state else ():
        if needed not in settings["resources"].split():
            settings["resources"] += f" {needed}"
    faults = _faults(content, focus.kinds.split() or _subset(content), safety_ns, scale.pace_ns)[: focus.faults]
    if focus is NO_FOCUS:
        faults += _extras(stream(seed, "extra faults"), safety_ns, disasters=not holders)
        if machine.random() < SLOW_LOAD_SHARE and not holders:
            faults += _faults(machine, [SLOW_LOAD], safety_ns, 3 * scale.pace_ns)[:1]
        if settings["on_disk"]:
            faults += _faults(machine, MACHINE_KINDS, safety_ns, 2 * scale.pace_ns)
        faults = tuple(sorted(faults, key=lambda fault: fault.at_ns))
    settings["source"] = int(any(fault.kind in ("clients.rows", *FORGETTING) for fault in faults))
    if hard_state:
        settings["keep_rows"] = 0
    if holders or settings["priorities"]:
        # Spread the faults out. At the usual pace, the cluster is seldom available long enough for a lease to expire,
        # or for a node with a priority to be given leadership.
        faults, safety_ns = tuple(fault._replace(at_ns=3 * fault.at_ns) for fault in faults), 3 * safety_ns
        settings["think_ms"] *= 3
    if holders:
        random = stream(seed, "holder faults")
        more = _faults(random, random.sample(HOLDER_KINDS, 4), safety_ns, 4 * scale.pace_ns)
        faults = tuple(sorted(faults + more, key=lambda fault: fault.at_ns))
    return Plan(seed, nodes or focus.nodes or drawn, clients, hard_state, settings, safety_ns, quiet_ns, faults)


def _around(random: Random, mean_ns: int) -> int:
    return round(mean_ns * random.uniform(0.5, 1.5) / MILLISECOND) * MILLISECOND


def _faults(random: Random, chosen: list[str], safety_ns: int, pace_ns: int) -> tuple[Fault, ...]:
    weights = [KINDS[name].weight for name in chosen]
    faults = []
    at_ns = random.randint(0, 2 * pace_ns)
    while at_ns < safety_ns:
        name = random.choices(chosen, weights)[0]
        faults.append(Fault(at_ns, name, KINDS[name].draw(random)))
        at_ns += log_uniform(random, 10, 4 * pace_ns // MILLISECOND) * MILLISECOND
    return tuple(faults)


def _extras(random: Random, safety_ns: int, *, disasters: bool) -> tuple[Fault, ...]:
    """Draw the additional faults listed in ``EXTRAS``. Faults that destroy the whole cluster are drawn only with
    ``disasters``. Runs with scope holders pass False, because they restore the cluster in their own way.
    """
    losses = {*DISASTERS, *FORGETTING}
    names = [name for name, share in EXTRAS.items() if random.random() < share and (disasters or name not in losses)]
    if losses.intersection(names) and "clients.rows" not in names and random.random() < ROWS_AT_LOSS_SHARE:
        names.append("clients.rows")
    return tuple(Fault(random.randint(0, 3 * safety_ns // 4), name, KINDS[name].draw(random)) for name in names)


def _subset(random: Random) -> list[str]:
    """Choose three to eight kinds of fault at random, by ``Kind.weight``. Each kind in ``OFTEN`` is included with the
    probability given there.
    """
    names = [name for name in KINDS if name not in DRAWN_APART]
    wanted = random.randint(3, 8)
    chosen = [name for name, share in OFTEN.items() if random.random() < share]
    while len(chosen) < wanted:
        name = random.choices(names, [KINDS[each].weight for each in names])[0]
        if name not in chosen:
            chosen.append(name)
    return chosen


def _settings(random: Random) -> dict[str, Any]:
    """Draw a run's settings. Limits are often tiny, so that short runs reach them."""
    heartbeat_ms, election_timeout_ms = random.choice(TIMES_MS)
    snapshots = random.choice((0, 8, 20, 60))
    return {
        "heartbeat_ms": heartbeat_ms,
        "election_timeout_ms": election_timeout_ms,
        "stall_bound_ms": max(heartbeat_ms, random.choice((400, 1000))),
        "snapshot_entries": snapshots,
        "retained_entries": random.choice((0, 5, 40)),
        "chunk_bytes": random.choice((300, 2000, 256 << 10)),
        "append_bytes_max": random.choice((64, 1000, 1 << 20)),
        "in_flight_max": random.choice((1, 4, 64)),
        "promotion_lag_max": random.choice((3, 100)),
        "skew_s": random.choice((0, 1, 300)),
        "pre_vote": random.choice((1, 1, 1, 0)),
        "lease_reads": random.choice((0, 1)),
        "segment_kib": random.choice((4, 16, 256)),
        "delay_spread_us": random.choice((700, 700, 10_000, 60_000)),
        "sync_spread_us": random.choice((1600, 1600, 20_000)),
        "resources": random.choice(("ledger", "ledger naked", "keyed naked", "ledger wide keyed naked")),
        "failing": round(random.choice((0.0, 0.1, 0.3)), 3),
        "think_ms": random.choice((100, 300, 800)),
        "start_max_ms": random.choice((200, 1500)),
        "window_entries": random.choice((0, 2, 8, 30)),
        "window_bytes": random.choice((0, 0, 300)),
        "wishes": random.choice((0, 1)),
        "retention_s": random.choice((0, 300)),
        "on_dead": random.choice(("continue", "block")),
        "queryable": random.choice((0, 1)),
        "level": random.choice([FLOOR_LEVEL] * 4 + [SUPPORTED_LEVEL] * 4),
        "horizon_s": random.choice((0, HORIZON_S, HORIZON_S)),
        "rate": random.choice((0, 10)),
        "max_pending": random.choice((0, 0, 8, 24)),
        "one_per_lane": random.choice((0, 0, 0, 1)),
        "keep_rows": random.choice((0, 1, 1)),
        "stall_after_s": random.choice((2, 4, 8, 600)),
    }
