"""Compares what the billing example's customers did with its invoices and with the provider's records."""

from collections import Counter
from dataclasses import dataclass
from math import inf

PERIODS = 2
"""Renewals go on while the records are read, so only these periods must be complete."""


@dataclass
class Subscriber:
    card: str
    asked_at: float
    """Just before the request to subscribe. No period starts earlier than this time implies."""
    cancelled_at: float = inf
    """Just after the response to the cancellation."""


@dataclass
class Records:
    invoices: list
    charges: list
    receipts: list


def faults_in(records, subscribers, period_s, ended_at):
    faults, charged = [], {}
    for charge in records.charges:
        key = number, period = tuple(map(int, charge["order"].split("-")))
        subscriber = subscribers[number]
        due = subscriber.asked_at + period * period_s
        if key in charged:
            faults.append(f"{key} was charged twice")
        if subscriber.cancelled_at < due:
            faults.append(f"{key} was charged after a cancellation in time")
        if ended_at < due:
            faults.append(f"{key} was charged early")
        charged[key] = charge["id"]
    for number, subscriber in subscribers.items():
        if subscriber.card != "declined" and subscriber.cancelled_at == inf:
            faults += [f"{number, each} was not charged" for each in range(PERIODS) if (number, each) not in charged]
    paid = {(number, period): payment for number, period, state, payment in records.invoices if state == "succeeded"}
    receipts = Counter(each["charge"] for each in records.receipts)
    for key in sorted({*paid, *charged}):
        complete = key[1] < PERIODS
        if paid.get(key) != charged.get(key) and (complete or key in paid):
            faults.append(f"{key} has the charge {charged.get(key)}, and its invoice has {paid.get(key)}")
        if not complete <= receipts[charged.get(key)] <= 1:
            faults.append(f"{key} has {receipts[charged.get(key)]} receipts")
    return faults
