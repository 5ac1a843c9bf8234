"""The application under test. It uses only public names, and runs from a copy in the folder of each run.

An order has three commands: a ``keyed`` charge, a ``naked`` mail, and a booking in the shop's own database. Follow-ups
report the first two back, and that of a payment enqueues the shipment. Every database handler adds a row to
``entries``, which has no unique key to hide a repeat.
"""

import json
import os
import signal
import time
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, closing, suppress
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from http.client import HTTPConnection
from pathlib import Path
from typing import Any

from sqlalchemy import Boolean, Column, Double, Integer, MetaData, Table, Text, create_engine, event
from sqlalchemy.orm import Session
from starlette.applications import Starlette
from starlette.concurrency import run_in_threadpool
from starlette.requests import Request
from starlette.responses import Response
from starlette.routing import Route

from fencepost import EffectContext, Ending, Node, Outbox, Permanent, Retry, Retryable, add_tables, enqueue_cancel

SETTINGS = json.loads(os.environ["SHOP"])
BUG = Path("bug.json")

metadata = MetaData()
orders = Table(
    "orders",
    metadata,
    Column("id", Integer, primary_key=True),
    Column("ticket", Integer, unique=True),
    Column("charge", Text),
    Column("mail", Text),
    Column("withdrawn", Boolean, default=False),
    Column("charge_only", Boolean),
    Column("paid", Boolean, default=False),
    Column("refunded", Boolean, default=False),
    sqlite_autoincrement=True,
)
entries = Table(
    "entries",
    metadata,
    Column("id", Integer, primary_key=True),
    Column("effect", Text),
    Column("ticket", Integer),
    Column("at", Double, default=lambda: datetime.now(UTC).timestamp()),
    Column("enqueued", Text),
)
add_tables(metadata)


class Pool:
    """Keeps its connections until an administrator touches the file with this name."""

    def __init__(self, name: str) -> None:
        url = os.environ["DATABASE_URL"]
        self.engine = create_engine(url, pool_size=10, pool_pre_ping=True, connect_args=SETTINGS["driver"])
        self._file, self._touched_ns = Path(name), 0

    def session(self) -> Session:
        with suppress(FileNotFoundError):
            if (touched_ns := self._file.stat().st_mtime_ns) != self._touched_ns:
                self.engine.dispose()
                self._touched_ns = touched_ns
        return Session(self.engine)


views, handlers = Pool("reconnect-views"), Pool("reconnect-handlers")
retry = SETTINGS["retry"] and {"retry": Retry(**SETTINGS["retry"])}
outbox = Outbox()
outbox.source("app", url_env="DATABASE_URL", **SETTINGS["source"])
outbox.database("db", connect=handlers.session, **retry)
outbox.handlers("payments", guarantee="keyed", **retry)
outbox.handlers("mails", guarantee="naked", allow_duplicates=True, **retry)


@dataclass
class Order:
    number: int
    """The id of the order's row. A database that has gone back gives it out again."""
    ticket: int
    """The customer's name for the order, which is never given out again."""
    customer: str
    declined: bool
    due: float | None


# -- bugs ---------------------------------------------------------------------------------------------


def meet_bug(effect: str, ticket: int) -> Callable[..., None]:
    """Misbehave as the release or the file of the bug says. Returns what to call once the effect is applied."""
    what = "raises" if os.environ.get("BROKEN") == effect else ""
    with suppress(FileNotFoundError):
        what = json.loads(BUG.read_text()).get(f"{effect}-{ticket}", what)
    if what == "raises":
        raise KeyError("a bug")
    if what == "kills":
        signal.raise_signal(signal.SIGKILL)
    while what == "hangs" and BUG.exists():
        time.sleep(0.1)

    def afterwards(*_: object) -> None:
        if what == "kills afterwards":
            BUG.unlink(missing_ok=True)
            signal.raise_signal(signal.SIGKILL)

    return afterwards


# -- handlers -----------------------------------------------------------------------------------------


def enter(session: Session, effect: str, ticket: int, enqueued: str | None = None) -> None:
    session.execute(entries.insert(), {"effect": effect, "ticket": ticket, "enqueued": enqueued})
    event.listen(session, "after_commit", meet_bug(effect, ticket))


def ask_provider(method: str, effect: str, order: Order, key: str = "") -> int:
    with closing(HTTPConnection("127.0.0.1", SETTINGS["provider"], timeout=30)) as connection:
        connection.request(method, f"/{effect}", json.dumps({**vars(order), "key": key}))
        return connection.getresponse().status


def send(effect: str, order: Order, key: str = "") -> None:
    afterwards = meet_bug(effect, order.ticket)
    status = ask_provider("POST", effect, order, key)
    if status == 402:
        raise Permanent("the card was declined", final=True)
    if status == 429:
        raise Retryable("the provider is busy", after_s=1)
    if status != 200:
        raise OSError(f"the provider answered {status}")
    afterwards()


@outbox.effect(resource="payments")
def ship(context: EffectContext, order: Order) -> None:
    send("ship", order, key=context.operation_id)


@outbox.effect(resource="db")
def charged(context: EffectContext, ending: Ending[Order, bool], session: Session) -> None:
    """It finds the order by its number, and uses the ticket only to tell the judge whose order that was."""
    order, paid = ending.request, ending.state == "succeeded"
    change = orders.update().filter_by(id=order.number).values(charge=str(ending.state), paid=paid)
    if session.scalar(change.returning(orders.c.ticket)) not in (order.ticket, None):
        enter(session, "misbooked", order.ticket)
    if paid:
        enter(session, "charged", order.ticket, ship.enqueue(session, order))


@outbox.effect(resource="db")
def mailed(context: EffectContext, ending: Ending[Order, bool], session: Session) -> None:
    session.execute(orders.update().filter_by(ticket=ending.request.ticket).values(mail=str(ending.state)))


@outbox.effect(resource="payments", on_end=charged, **SETTINGS["charge"])  # type: ignore[untyped-decorator]  # Settings of any type.
def charge(context: EffectContext, order: Order) -> bool:
    send("charge", order, key=context.operation_id)
    return True


def was_mailed(context: EffectContext, order: Order) -> bool:
    return ask_provider("GET", "mail", order) == 200


@outbox.effect(resource="mails", on_end=mailed, query=was_mailed if SETTINGS["query"] else None)
def mail(context: EffectContext, order: Order) -> bool:
    send("mail", order)
    return True


@outbox.effect(resource="db")
def book(context: EffectContext, row: int, session: Session) -> None:
    """Its id, lane and payload come from the row's id alone, so after a restore a new order repeats all three."""
    enter(session, "book", session.execute(orders.select().filter_by(id=row)).one().ticket)


@outbox.effect(resource="db")
def renew(context: EffectContext, period: int, session: Session) -> None:
    enter(session, "renew", period)
    schedule(session, period + 1)


# -- the web application: each request is one transaction ---------------------------------------------


def schedule(session: Session, period: int) -> None:
    due = datetime.now(UTC) + timedelta(seconds=SETTINGS["period_s"])
    renew.enqueue(session, period, id=f"renew-{period}", not_before=due)


def place(session: Session, order: dict[str, Any], abandoned: bool, charge_only: bool) -> None:
    session.execute(orders.insert(), {"ticket": order["ticket"], "charge_only": charge_only})
    submit(session, order, ["charge"] if charge_only else ["charge", "mail", "book"])
    if abandoned:
        session.rollback()


def submit(session: Session, order: dict[str, Any], commands: list[str]) -> None:
    new = Order(session.execute(orders.select().filter_by(ticket=order["ticket"])).one().id, **order)
    if "charge" in commands:
        place = {"not_before": datetime.fromtimestamp(new.due, UTC)} if new.due else {"lane": new.customer}
        charge.enqueue(session, new, id=f"charge-{new.number}", **place)
    if "mail" in commands:
        mail.enqueue(session, new, id=f"mail-{new.ticket}", lane=new.customer)
    if "book" in commands:
        book.enqueue(session, new.number, id=f"book-{new.number}", lane=f"ledger-{new.number % SETTINGS['ledgers']}")
    if "ship" in commands:
        settled = entries.select().filter_by(effect="charged", ticket=new.ticket).order_by(entries.c.id)
        ship.enqueue(session, new, id=session.execute(settled).all()[-1].enqueued)
    if "cancel" in commands:
        session.execute(orders.update().filter_by(ticket=new.ticket).values(withdrawn=True))
        enqueue_cancel(session, f"charge-{new.number}")
    if "refund" in commands:
        session.execute(orders.update().filter_by(ticket=new.ticket, paid=True).values(paid=False, refunded=True))


def route(view: Callable[..., None]) -> Route:
    def transact(arguments: dict[str, Any]) -> None:
        with views.session() as session:
            view(session, **arguments)
            session.commit()

    async def endpoint(request: Request) -> Response:
        await run_in_threadpool(transact, await request.json())
        return Response()

    return Route(f"/{view.__name__}", endpoint, methods=["POST"])


@asynccontextmanager
async def lifespan(app: Starlette) -> AsyncIterator[None]:
    async with Node.single(SETTINGS["data"], outbox=outbox, **SETTINGS["single"]):
        yield


app = Starlette(
    routes=[route(place), route(submit), route(schedule)], lifespan=lifespan if "single" in SETTINGS else None
)

if __name__ == "__main__":
    metadata.create_all(views.engine)
