"""Draws a plan from a seed, and carries it out."""

import random
import time
from collections.abc import Callable
from contextlib import ExitStack
from dataclasses import replace
from pathlib import Path
from typing import Any

from . import disasters, failovers, incidents
from .databases import PRIMARIES
from .processes import Product
from .rules import FAR_S
from .site import DATABASES, FORMS, Plan, Site

DRAWN_LOADS = ("quiet", "steady", "busy")
_ANYWHERE: list[Callable[[Site], None]] = [
    incidents.release,
    incidents.bad_release,
    incidents.outage,
    incidents.failing_customer,
    incidents.kill,
    incidents.freeze,
    incidents.handler_hangs,
    incidents.handler_raises,
    incidents.handler_kills,
    incidents.wrong_clock,
    disasters.empty_disk,
    disasters.older_copy,
    disasters.accept_empty_disks,
    disasters.accept_older_copies,
    disasters.restore_drill,
    disasters.restore_nodes,
    failovers.restore_database,
]
_ONLY_WITH = {
    incidents.emptied_definitions: "cluster",
    incidents.database_crash: "postgres",
    failovers.failover: "postgres",
}
_SERIES = [failovers.lagging_failovers, failovers.synchronous_failovers]
EVENTS = {
    event.__name__: event for event in [*_ANYWHERE, *_ONLY_WITH, disasters.total_loss, disasters.restores, *_SERIES]
}


def draw(seed: int, **fixed: Any) -> Plan:
    """Four seeds in a row have each form on each database. ``fixed`` overrides fields of the plan."""
    chance = random.Random(f"plan {seed}")
    needs = {need for event, need in _ONLY_WITH.items() if event.__name__ in fixed.get("events", ())}
    form = "cluster" if "cluster" in needs else fixed.get("form", list(FORMS)[seed % 2])
    database = "postgres" if "postgres" in needs else fixed.get("database", list(DATABASES)[seed // 2 % 2])
    possible = _ANYWHERE + [event for event, need in _ONLY_WITH.items() if need in (form, database)]
    drawn = {
        "load": chance.choice(DRAWN_LOADS),
        "query": chance.random() < 0.5,
        "events": tuple(event.__name__ for event in chance.sample(possible, 3)),
    }
    if "failover" in fixed.get("events", drawn["events"]):
        drawn["primaries"] = (chance.choice(PRIMARIES),)
    return Plan(seed, **{**drawn, **fixed, "form": form, "database": database})


def total_loss(seed: int, orders: int, **fixed: Any) -> Plan:
    return replace(Plan(seed, "cluster", "postgres", "rush", ("total_loss",), query=True, orders=orders), **fixed)


def restore_series(seed: int, count: int, **fixed: Any) -> Plan:
    """Two seeds in a row have each form. No query can hide that a finished mail has gone in doubt."""
    plan = Plan(seed, list(FORMS)[seed % 2], "postgres", "lively", ("restores",), restores=count)
    return replace(plan, **fixed)


def failover_series(seed: int, count: int, **fixed: Any) -> Plan:
    """Four seeds in a row have each form with each kind of standby."""
    form, series = list(FORMS)[seed % 2], _SERIES[(seed - 1) // 2 % 2].__name__
    plan = Plan(seed, form, "postgres", "brisk", (series,), query=True, failovers=count)
    return replace(plan, **fixed)


def run(plan: Plan, product: Product, folder: Path) -> str:
    """Returns a summary. Raises :class:`~.rules.Violation` or :class:`~.processes.Stuck`."""
    with ExitStack() as stack:
        site = Site(plan, product, folder, stack)
        if plan.orders or plan.failovers or plan.restores:
            site.customers.limit = 0
        with site.customers.shopping():
            incidents.burst(site)
            withdrawn = site.customers.place(in_s=4)
            site.processes.supervise(2)
            site.customers.cancel(withdrawn)
            site.judge.expect_no_alarm()
            for name in plan.events:
                site.note(f"event: {name}")
                site.processes.restarted.clear()
                EVENTS[name](site)
                site.note("the cause is repaired")
                site.recover()
                site.operator.expects_loss = False
                incidents.burst(site)  # The lanes that the event has used must take more work.
                site.recover()
        # Every schedule comes due, also the cancelled ones, and the recurring job must run once more.
        evidence = site.judge.read()
        times = [*evidence.unfinished().values(), *(order.due or 0 for order in evidence.orders.values())]
        site.processes.supervise(max(at for at in times if at < time.time() + FAR_S / 2) + 0.5 - time.time())
        site.recover()
        site.judge.compare_reports()
        site.judge.expect_no_alarm()
    timely = sum(order.cancelled_in_time() for order in evidence.orders.values())
    charges = sum(work.effect == "charge" for work, _ in evidence.applied)
    totals = (
        f"{len(evidence.rows)} orders, {charges} charges, {timely} timely cancellations, "
        f"{sum(row.refunded for row in evidence.rows.values())} refunds, "
        f"{evidence.next_renewal().ticket - 1} renewals, {site.operator.decisions} decisions"
    )
    return "\n  ".join([totals, *site.figures])
