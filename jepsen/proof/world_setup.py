"""Builds the simulated world for a plan."""

import hashlib
from collections.abc import Callable
from dataclasses import replace

from ...base.units import MILLISECOND, SECOND
from ...outbox.dispatch.policy import ActivationPolicy, DispatchPolicy, OnDead, RetryPolicy
from ...outbox.handlers import Permanent, Retryable
from ...outbox.resource import Attempt, Guarantee
from ...outbox.state.backlog_limits import Limits
from ...outbox.state.codec import Retention
from ...outbox.state.on_end import MACHINE, OnEnd, OnEndByEffect, OnEndInLane
from ...outbox.status import STALL_AFTER_NS
from ...raft.core.level import SUPPORTED_LEVEL
from ...raft.core.options import Options
from ..sim.application import Application
from ..sim.enqueuing import PAY
from ..sim.on_disk.model import DiskModel
from ..sim.resource import ResourceSpec
from ..sim.settings import DiskSettings, NetworkSettings, ResourceSettings
from ..sim.streams import stream
from ..sim.world import World
from .plan import Parameters, Plan

RESOURCES = {
    "ledger": (Guarantee.FENCED, 7, 1),
    "wide": (Guarantee.FENCED, 2, 3),
    "keyed": (Guarantee.KEYED, 5, 2),
    "naked": (Guarantee.NAKED, 3, 1),
}
"""The guarantee, batch limit and concurrency of each resource that a plan can name."""
POLICY = RetryPolicy(max_attempts=6, backoff_ns=50 * MILLISECOND, backoff_max_ns=2 * SECOND)
ACTIVATION = ActivationPolicy(required=True, timeout_ns=10 * SECOND)
LATENCIES = ResourceSettings(tail=0.004, tail_ns=30 * MILLISECOND, tail_max_ns=30 * SECOND)
KEY_MARGIN_NS = 100 * SECOND
"""A keyed resource remembers operation ids for this long beyond its horizon. The margin exceeds the longest delay of
any call.
"""
BURST = 15
CATCH_UP_BYTES = 64 << 10
PERMANENT_SHARE = 0.2
"""The share of failing commands that fail permanently."""


def failing(share: float) -> Callable[[Attempt], bytes]:
    """Make an effect that fails for a share of the commands, chosen by operation id. Such a command fails once, several
    times or permanently.
    """

    def credit(attempt: Attempt) -> bytes:
        drawn = int.from_bytes(hashlib.blake2b(attempt.operation_id.encode(), digest_size=4).digest()) / (1 << 32)
        if drawn < share * PERMANENT_SHARE:
            if attempt.number > (1, 1000)[int(drawn * 1_000_000) % 2]:
                # Half of the permanently failing commands succeed if they are redriven.
                return b'{"rows":1}'
            raise Permanent("400")
        # A command fails 1, 2, 3 or 1000 times. The last case makes it use up all its attempts.
        if drawn < share and attempt.number <= (1, 2, 3, 1000)[int(drawn * 1_000_000) % 4]:
            raise Retryable("503")
        return b'{"rows":1}'

    return credit


def resource_of(name: str, settings: Parameters) -> ResourceSpec:
    guarantee, batch_limit, concurrency = RESOURCES[name]
    effects = ("credit", "settle", "refund", *([PAY] if settings.get("enqueues") else []))
    rate, max_pending = int(settings.get("rate", 0)), int(settings.get("max_pending", 0))
    on_dead = OnDead(str(settings.get("on_dead", "continue")))
    dispatch = DispatchPolicy(on_dead=on_dead, interval_ns=SECOND // rate if rate else 0, burst=BURST)
    if max_pending:
        dispatch = replace(dispatch, limits=Limits(max_pending))
    horizon_ns = int(settings.get("horizon_s", 0)) * SECOND if guarantee is Guarantee.KEYED else 0
    return ResourceSpec(
        name,
        dict.fromkeys(effects, failing(float(settings["failing"]))),
        guarantee,
        batch_limit,
        concurrency,
        POLICY,
        ACTIVATION,
        LATENCIES,
        replace(dispatch, horizon_ns=horizon_ns) if horizon_ns else dispatch,
        queryable=bool(settings.get("queryable")) and guarantee is Guarantee.FENCED,
        key_lifetime_ns=horizon_ns and horizon_ns + KEY_MARGIN_NS,
        one_per_lane=bool(settings.get("one_per_lane")) and guarantee is not Guarantee.NAKED,
    )


def on_end_of(settings: Parameters) -> OnEndByEffect:
    """Send each resource's follow-ups to the next resource, and those of payments to the state machine."""
    names = str(settings["resources"]).split() if settings.get("on_end") else []
    kind = OnEndInLane if settings.get("on_end_in_lane") else OnEnd
    paying = str(settings["resources"]).split() if settings.get("enqueues") else []
    to_machine = {(name, PAY): kind(MACHINE, PAY) for name in paying}
    return to_machine | {(names[at - 1], "credit"): kind(name, "settle") for at, name in enumerate(names)}


def options_of(settings: Parameters) -> Options:
    return Options(
        election_timeout=int(settings["election_timeout_ms"]) * MILLISECOND,
        heartbeat_interval=int(settings["heartbeat_ms"]) * MILLISECOND,
        stall_bound=int(settings["stall_bound_ms"]) * MILLISECOND,
        snapshot_entries=int(settings["snapshot_entries"]),
        retained_entries=int(settings["retained_entries"]),
        catch_up_bytes=CATCH_UP_BYTES,
        chunk_bytes=int(settings["chunk_bytes"]),
        append_bytes_max=int(settings["append_bytes_max"]),
        in_flight_max=int(settings["in_flight_max"]),
        promotion_lag_max=int(settings["promotion_lag_max"]),
        window_entries=int(settings["window_entries"]),
        window_bytes=int(settings["window_bytes"]),
        pre_vote=bool(settings["pre_vote"]),
        lease_reads=bool(settings["lease_reads"]),
    )


def world_of(plan: Plan) -> World:
    """Build the world for a plan, without starting its nodes."""
    settings = plan.settings
    world = World(
        plan.seed,
        plan.nodes,
        options=options_of(settings),
        resources=[resource_of(name, settings) for name in str(settings["resources"]).split()],
        source=bool(settings.get("source", 0)),
        keep_rows=bool(settings.get("keep_rows", 0)),
        stall_after_ns=int(settings.get("stall_after_s", 0)) * SECOND or STALL_AFTER_NS,
        application=DiskModel if settings.get("on_disk") else Application,
        priorities=bool(settings.get("priorities", 0)),
        votes=bool(settings.get("votes", 0)),
        level=int(settings.get("level", SUPPORTED_LEVEL)),
        on_end=on_end_of(settings),
        retention=Retention(int(settings.get("retention_s", 0)) * SECOND, 0),
        network=NetworkSettings(delay_spread_ns=int(settings["delay_spread_us"]) * 1000),
        disk=DiskSettings(
            segment_bytes=int(settings["segment_kib"]) << 10,
            sync_spread_ns=int(settings["sync_spread_us"]) * 1000,
            start_max_ns=int(settings["start_max_ms"]) * MILLISECOND,
        ),
    )
    skew_s = int(settings["skew_s"])
    for name in world.names:
        world.hosts[name].skew_ns = stream(world.seed, f"skew of {name}").randint(-skew_s, skew_s) * SECOND
    return world
