"""Subscriptions: charge a card, settle the invoice, send a receipt, and renew every month until it is cancelled."""

import os
from calendar import monthrange
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from datetime import UTC, datetime, timedelta

from fastapi import FastAPI, HTTPException
from pydantic import BaseModel
from sqlalchemy import ForeignKey, select, update
from sqlalchemy.ext.asyncio import AsyncSession, async_sessionmaker, create_async_engine
from sqlalchemy.orm import DeclarativeBase, Mapped, mapped_column

import payments
from fencepost import EffectContext, Ending, Node, Outbox, add_tables, enqueue_cancel_async

engine = create_async_engine(os.environ.setdefault("DATABASE_URL", "sqlite+aiosqlite:///billing.db"))
Session = async_sessionmaker(engine)

outbox = Outbox()
outbox.source("app", url_env="DATABASE_URL")
outbox.database("db", connect=Session)
outbox.handlers("stripe", guarantee="keyed")
outbox.around(payments.outcomes)


class Base(DeclarativeBase): ...


class Subscription(Base):
    __tablename__ = "subscription"
    id: Mapped[int] = mapped_column(primary_key=True)
    active: Mapped[bool] = mapped_column(default=True)
    period: Mapped[int] = mapped_column(default=0)


class Invoice(Base):
    __tablename__ = "invoice"
    subscription: Mapped[int] = mapped_column(ForeignKey(Subscription.id), primary_key=True)
    period: Mapped[int] = mapped_column(primary_key=True)
    state: Mapped[str]
    payment: Mapped[str | None]


add_tables(Base.metadata, version=4)


class Customer(BaseModel):
    email: str
    card: str


class Bill(BaseModel):
    subscription: int
    customer: Customer
    started: datetime
    period: int = 0

    def due(self) -> datetime:
        if period_s := os.environ.get("BILLING_PERIOD_S"):  # For those who cannot wait a month.
            return self.started + self.period * timedelta(seconds=float(period_s))
        year, month = divmod(self.started.year * 12 + self.started.month - 1 + self.period, 12)
        return self.started.replace(year, month + 1, min(self.started.day, monthrange(year, month + 1)[1]))


def charge_id(subscription: int, period: int) -> str:
    return f"invoice-{subscription}-{period}"


async def schedule(session: AsyncSession, bill: Bill) -> None:
    await charge.enqueue_async(session, bill, id=charge_id(bill.subscription, bill.period), not_before=bill.due())


@outbox.effect(resource="stripe")
def send_receipt(context: EffectContext, receipt: tuple[str, str]) -> None:
    payment, email = receipt
    payments.client.v1.charges.update(payment, {"receipt_email": email}, {"idempotency_key": context.operation_id})


@outbox.effect(resource="db")
async def settle(context: EffectContext, ending: Ending[Bill, str], session: AsyncSession) -> None:
    bill, payment = ending.request, ending.result
    invoice = Invoice(subscription=bill.subscription, period=bill.period, state=ending.state, payment=payment)
    await session.merge(invoice)  # A charge in doubt ends a second time, when an operator resolves it.
    if payment:
        await send_receipt.enqueue_async(session, (payment, bill.customer.email), id=f"receipt-{payment}")
        # This update and the one in cancel() lock the same row, so no renewal is scheduled after a cancellation.
        renew = update(Subscription).filter_by(id=bill.subscription, active=True).values(period=bill.period + 1)
        if period := await session.scalar(renew.returning(Subscription.period)):
            await schedule(session, bill.model_copy(update={"period": period}))


@outbox.effect(resource="stripe", on_end=settle)
def charge(context: EffectContext, bill: Bill) -> str:
    return payments.pay(f"{bill.subscription}-{bill.period}", bill.customer.card, 900, key=context.operation_id)


@asynccontextmanager
async def lifespan(app: FastAPI) -> AsyncIterator[None]:
    async with Node.single("data", outbox=outbox, address="127.0.0.1:7001"):
        yield


app = FastAPI(lifespan=None if os.environ.get("BILLING_CLUSTER") else lifespan)


@app.post("/subscriptions")
async def subscribe(customer: Customer) -> int:
    async with Session.begin() as session:
        session.add(new := Subscription())
        await session.flush()
        await schedule(session, Bill(subscription=new.id, customer=customer, started=datetime.now(UTC)))
        return new.id


@app.delete("/subscriptions/{number}")
async def cancel(number: int) -> None:
    async with Session.begin() as session:
        end = update(Subscription).filter_by(id=number).values(active=False)
        if (period := await session.scalar(end.returning(Subscription.period))) is None:
            raise HTTPException(404)
        await enqueue_cancel_async(session, charge_id(number, period))


@app.get("/subscriptions/{number}")
async def invoices(number: int) -> list[str]:
    states = select(Invoice.state).filter_by(subscription=number).order_by(Invoice.period)
    async with Session() as session:
        return list(await session.scalars(states))
