"""Draws a plan from a seed, and carries it out."""

from __future__ import annotations

import random
import time
from collections.abc import Callable
from contextlib import ExitStack
from dataclasses import replace
from pathlib import Path
from typing import Any

from . import disasters, incidents
from .processes import Product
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
    disasters.restore_nodes,
    disasters.restore_database,
]
_ONLY_WITH = {"cluster": incidents.emptied_definitions, "postgres": incidents.database_crash}
EVENTS = {event.__name__: event for event in [*_ANYWHERE, *_ONLY_WITH.values(), disasters.total_loss]}


def draw(seed: int, **fixed: Any) -> Plan:
    """Four seeds in a row have each form on each database. ``fixed`` overrides fields of the plan."""
    chance, wanted = random.Random(f"plan {seed}"), fixed.get("events", ())
    form = "cluster" if "emptied_definitions" in wanted else fixed.get("form", list(FORMS)[seed % 2])
    database = "postgres" if "database_crash" in wanted else fixed.get("database", list(DATABASES)[seed // 2 % 2])
    possible = _ANYWHERE + [event for needed, event in _ONLY_WITH.items() if needed in (form, database)]
    drawn = {
        "load": chance.choice(DRAWN_LOADS),
        "keep_rows": chance.random() < 0.7,
        "query": chance.random() < 0.5,
        "attempts": chance.choice([3, 10_000]),
        "events": tuple(event.__name__ for event in chance.sample(possible, 3)),
    }
    return Plan(seed, **{**drawn, **fixed, "form": form, "database": database})


def total_loss(seed: int, orders: int, **fixed: Any) -> Plan:
    return replace(Plan(seed, "cluster", "postgres", "rush", ("total_loss",), query=True, orders=orders), **fixed)


def run(plan: Plan, product: Product, folder: Path) -> str:
    """Returns a summary. Raises :class:`~.rules.Violation` or :class:`~.processes.Stuck`."""
    with ExitStack() as stack:
        site = Site(plan, product, folder, stack)
        if plan.orders:
            site.customers.limit = 0
        with site.customers.shopping(site.load.pause_s):
            incidents.burst(site)
            withdrawn = site.customers.place(in_s=4)
            site.processes.supervise(2)
            site.customers.cancel(withdrawn)
            site.judge.expect_no_alarm()
            for name in plan.events:
                site.note(f"event: {name}")
                EVENTS[name](site)
                site.note("the cause is repaired")
                site.recover()
                site.operator.has_restored = False
        # Every schedule comes due, also the cancelled ones, and the recurring job must run once more.
        evidence = site.judge.read()
        last = max(*evidence.unfinished().values(), *(order.due or 0 for order in evidence.orders.values()))
        site.processes.supervise(last + 0.5 - time.time())
        site.recover()
        site.judge.compare_reports()
        site.judge.expect_no_alarm()
    timely = sum(order.cancelled_in_time() for order in evidence.orders.values())
    charges = sum(work.effect == "charge" for work, _ in evidence.applied)
    return (
        f"{len(evidence.rows)} orders, {charges} charges, {timely} timely cancellations, "
        f"{evidence.next_renewal().ticket - 1} renewals, {site.operator.decisions} decisions"
    )
