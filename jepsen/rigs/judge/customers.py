"""The load: customers who place orders, cancel them and ask for refunds through the shop's web servers."""

import json
import math
import random
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager, closing, contextmanager, nullcontext
from http.client import HTTPConnection, HTTPException
from typing import Any, NamedTuple

from .rules import Order

CATCH_UP_S = 0.5
"""The customers make up for a delay of this length, so that a slow request does not lower their rate."""
_Later = dict[int, tuple[float, Callable[[Order], None]]]
"""For a ticket, when its customer comes back, and for what."""


class Load(NamedTuple):
    pause_s: float
    """The time between two orders."""
    period_s: float
    """The period of the recurring job."""
    customers: int
    at_once: int = 1
    """How many requests may be in progress."""
    charge_only: float = 0
    """The share of orders that have no mail and no booking."""


class Customers:
    def __init__(self, ports: list[int], seed: int, load: Load) -> None:
        self.names = [f"customer{number}" for number in range(load.customers)]
        self.orders: dict[int, Order] = {}
        self.limit = math.inf
        """Customers stop ordering by themselves at this number of orders."""
        self.turn: AbstractContextManager[object] = threading.RLock() if load.at_once == 1 else nullcontext()
        """If the customers come one at a time, each holds this during a request. Others hold it to make them wait."""
        self._load = load
        self._tickets = threading.Lock()
        self._ports = list(ports)
        self._random = random.Random(f"customers {seed}")

    def post(self, view: str, **arguments: object) -> bool:
        """Whether the shop confirmed the request. A request that may have arrived is not repeated."""
        for port in list(self._ports):
            self._ports.reverse()
            with closing(HTTPConnection("127.0.0.1", port, timeout=5)) as connection:
                try:
                    connection.request("POST", f"/{view}", json.dumps(arguments))
                    return connection.getresponse().status == 200
                except ConnectionRefusedError:
                    continue
                except OSError, HTTPException:
                    break
        return False

    def place(
        self,
        customer: str = "",
        *,
        in_s: float = 0,
        declined: bool = False,
        abandoned: bool = False,
        charge_only: bool = False,
    ) -> Order:
        """Place an order, by default for the first customer. The shop rolls an abandoned one back."""
        with self.turn:
            with self._tickets:
                ticket, now = len(self.orders) + 1, time.time()
                order = Order(
                    ticket, customer or self.names[0], now, declined, now + in_s if in_s else None, charge_only
                )
                self.orders[ticket] = order
            confirmed = self.post("place", order=_form(order), abandoned=abandoned, charge_only=charge_only)
            order.answered_at, order.confirmed = time.time(), confirmed and not abandoned
            return order

    def submit(self, order: Order, *commands: str) -> bool:
        return self.post("submit", order=_form(order), commands=commands)

    def cancel(self, order: Order) -> None:
        with self.turn:
            order.cancel_requested = True
            if self.submit(order, "cancel") and order.confirmed:
                order.cancelled_at = time.time()

    def refund(self, order: Order) -> None:
        """The shop refunds an order only if it is paid."""
        self.submit(order, "refund")

    @contextmanager
    def shopping(self) -> Iterator[None]:
        closed, at_once = threading.Event(), self._load.at_once
        with ThreadPoolExecutor(at_once) as threads:
            queues = [threads.submit(self._shop, self._load.pause_s * at_once, closed) for _ in range(at_once)]
            try:
                yield
            finally:
                closed.set()
                for queue in queues:
                    queue.result()

    def _shop(self, pause_s: float, closed: threading.Event) -> None:
        next_at = time.time()
        later: _Later = {}
        while not closed.wait(min(next_at - time.time(), 0.1) if len(self.orders) < self.limit else 0.1):
            now = time.time()
            for ticket in [ticket for ticket, (at, _) in later.items() if at <= now]:
                later.pop(ticket)[1](self.orders[ticket])
            if now >= next_at and len(self.orders) < self.limit:
                next_at = max(next_at, now - CATCH_UP_S) + pause_s
                self._order_something(later)

    def _order_something(self, later: _Later) -> None:
        draw = self._random.random
        in_s = 2 + 4 * draw() if draw() < 0.3 else 0
        order = self.place(
            self._random.choice(self.names),
            in_s=in_s,
            declined=draw() < 0.05,
            abandoned=draw() < 0.03,
            charge_only=draw() < self._load.charge_only,
        )
        if order.confirmed and draw() < (0.6 if in_s else 0.05):
            # The cancellation comes at once, in good time, or in a race with the charge.
            later[order.ticket] = order.placed_at + in_s * self._random.choice([0, 0.5, 0.8, 1]), self.cancel
        elif order.confirmed and draw() < 0.1:
            later[order.ticket] = order.placed_at + in_s + 1 + 3 * draw(), self.refund


def _form(order: Order) -> dict[str, Any]:
    return {"ticket": order.ticket, "customer": order.customer, "declined": order.declined, "due": order.due}
