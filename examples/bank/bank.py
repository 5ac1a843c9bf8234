"""Replicated accounts that pay withdrawals out. Run it with ``Node(settings, machine(path), outbox=outbox)``."""

from pathlib import Path
from sqlite3 import Connection
from typing import Annotated

from msgspec import Meta, Struct

import provider
from fencepost import ApplyContext, EffectContext, Ending, Outbox, Permanent, ProposalRejected, SqliteMachine

SCHEMA = """
CREATE TABLE accounts (name TEXT PRIMARY KEY, cents INTEGER NOT NULL);
CREATE TABLE payouts (id TEXT PRIMARY KEY, account TEXT NOT NULL, cents INTEGER NOT NULL, state TEXT NOT NULL);
"""
# A payout in doubt may have been paid, and a dead one waits for an operator. Both keep their debit.
REFUNDED = ("failed", "cancelled")

Cents = Annotated[int, Meta(gt=0, le=10**12)]


class Deposit(Struct, tag=True):
    account: str
    cents: Cents


class Withdraw(Struct, tag=True):
    account: str
    cents: Cents
    to: str


class Settled(Struct, tag=True):
    ending: Ending[Withdraw | None, str]  # A payout that is too large ends without its request.


outbox = Outbox()
outbox.handlers("provider", guarantee="keyed")


@outbox.effect(resource="provider", on_end=Settled)
def pay(context: EffectContext, withdrawal: Withdraw) -> str:
    receipt = provider.transfer(context.operation_id, withdrawal.to, withdrawal.cents)
    if receipt is None:
        # The provider repeats its first answer for a key, so no earlier attempt has paid either.
        raise Permanent("declined", final=True)
    return receipt


def apply(db: Connection, context: ApplyContext, proposal: Deposit | Withdraw | Settled) -> None:
    match proposal:
        case Deposit(account, cents):
            db.execute("INSERT OR IGNORE INTO accounts VALUES (?, 0)", (account,))
            add(db, account, cents)
        case Withdraw(account, cents):
            if balance(db, account) < cents:
                raise ProposalRejected(f"{account} has less than {cents} cents")
            add(db, account, -cents)
            payout_id = pay.enqueue(context, proposal)  # The debit and the payout commit together.
            db.execute("INSERT INTO payouts VALUES (?, ?, ?, 'pending')", (payout_id, account, cents))
        case Settled(ending):
            settle(db, ending.command_id, ending.state)


def settle(db: Connection, payout_id: str, state: str) -> None:
    """A payout ends again if an operator redrives or resolves it, so the balance follows its latest state."""
    row = db.execute("SELECT account, cents, state FROM payouts WHERE id = ?", (payout_id,)).fetchone()
    if row is None:
        raise ProposalRejected(f"no withdrawal has enqueued {payout_id}")
    account, cents, before = row
    if state in REFUNDED and before not in REFUNDED:
        add(db, account, cents)
    elif before in REFUNDED and state not in REFUNDED:
        add(db, account, -cents)  # This overdraws the account if the refund has been spent.
    db.execute("UPDATE payouts SET state = ? WHERE id = ?", (state, payout_id))


def add(db: Connection, account: str, cents: int) -> None:
    db.execute("UPDATE accounts SET cents = cents + ? WHERE name = ?", (cents, account))


def balance(db: Connection, account: str) -> int:
    row = db.execute("SELECT cents FROM accounts WHERE name = ?", (account,)).fetchone()
    return int(row[0]) if row else 0


def is_settled(db: Connection) -> bool:
    """Whether every payout has ended at least once."""
    return db.execute("SELECT 1 FROM payouts WHERE state = 'pending'").fetchone() is None


def machine(path: Path) -> SqliteMachine[Deposit | Withdraw | Settled, None]:
    return SqliteMachine(path, schema=SCHEMA, apply=apply)
