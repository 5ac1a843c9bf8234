"""Short runs that aim at recovery: resources are restored, leaders fail, and then data goes back once or twice."""

from pathlib import Path

from ....base.units import SECOND
from ....raft.core.level import FLOOR_LEVEL, SUPPORTED_LEVEL
from ...proof.faults import KINDS
from ...proof.plan import Fault, Plan, to_json
from ...proof.schedule import Focus, Scale, plan_of
from ...sim.streams import stream

SCALE = Scale(safety_ns=5 * SECOND, quiet_heartbeats=2)
EARLY = "resource.restored process.kill process.kill-in-effect process.step-down process.pause-in-effect"
FINALES = {
    ("source.restore",): 12,
    ("cluster.wrong-disks",): 3,
    ("source.restore", "source.restore"): 3,
    ("source.restore", "cluster.wrong-disks"): 1,
    ("cluster.wrong-disks", "source.restore"): 1,
}
"""How the data goes back at the end of the fault phase, and the weight of each sequence."""
CHEAP = {
    "heartbeat_ms": 660,
    "election_timeout_ms": 2000,
    "stall_bound_ms": 1000,
    "append_bytes_max": 1 << 20,
    "chunk_bytes": 256 << 10,
    "in_flight_max": 64,
    "window_entries": 0,
    "window_bytes": 0,
    "think_ms": 2500,
}
"""Ordinary seeds vary these settings. Here they would only spend time on replication."""
START_NS = 6 * SECOND
"""The time before the first fault, in which a leader is elected and work begins."""
PLANS = Path("build/stacked")


def stacked_plan(seed: int) -> Plan:
    random = stream(seed, "stacked")
    (finales,) = random.choices(list(FINALES), list(FINALES.values()))
    level = random.choice((FLOOR_LEVEL, FLOOR_LEVEL, *[SUPPORTED_LEVEL] * 6))
    settings = CHEAP | {
        "level": level,
        "on_end": random.choice((0, 1)),
        "enqueues": int(random.random() < 0.25),
        "snapshot_entries": random.choice((0, 20, 60)),
        "finales": len(finales),
    }
    plan = plan_of(seed, SCALE, focus=Focus(EARLY, settings, nodes=random.choice((1, 1, 3)), starts_empty=True))
    added = (*finales, *["clients.rows"] * (random.random() < 0.1), "resource.restored")
    faults = [Fault(START_NS + place, name, KINDS[name].draw(random)) for place, name in enumerate(added)]
    faults += [fault._replace(at_ns=START_NS + len(added) + fault.at_ns) for fault in plan.faults]
    return plan._replace(
        settings={**plan.settings, "source": 1}, safety_ns=START_NS + plan.safety_ns, faults=tuple(faults)
    )


def save(plan: Plan) -> str:
    """Write the plan to a file, and return the command line that replays it."""
    PLANS.mkdir(parents=True, exist_ok=True)
    (path := PLANS / f"{plan.seed}.json").write_text(to_json(plan) + "\n", encoding="utf-8")
    return f"fencepost jepsen replay {plan.seed} --plan {path}"
