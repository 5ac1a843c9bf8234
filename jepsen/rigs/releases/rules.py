"""What a run has observed, and the rules that it must satisfy."""

import sqlite3
from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from typing import Any, NamedTuple

from .program import POISON_CENTS, SHAKY_CENTS

NOT_REPLAYED = "could not be replayed"
"""If the error of an abandoned proposal contains these words, its id may be used again."""
ALTERED = "altered"
"""The note of a row that was altered."""
FLIPPED = "a flipped bit"
Flaws = frozenset[str]
"""What is wrong with a state, in words that name the table, and that stay the same after more commands."""
DIFFERING = {"altered", "logic", "fee", "random", "mixed raising", "rollback", "skip", "shaky"}
CAUSES = {
    "abandoned": {"raising", "skip", "altered", "shaky"},
    "migration-failed": {"bad-migration", "shaky-migration"},
    "split": {"split without a majority", "split against the log"},
    "overruled": DIFFERING,
    "diverged": DIFFERING,
    "node-stalled": DIFFERING | {"lost", "flipped"},
    "stopped": {"rollback", "skip"},
}
"""For each alarm, what in a story can justify it."""
DROPPED = "no longer kept, because of ProposalRetention.ids"
REFUSALS = {
    "COMMAND_INVALID": {"kind"},
    "FIELD_UNKNOWN": {"field"},
    "OPERATION_ID_REUSED": {"field"},  # A new field changes the encoding of a retry.
    "OPERATION_ID_EXPIRED": {"short retention"},
    DROPPED: {"short retention"},
    "MACHINE_TOO_OLD": {"rollback"},
    NOT_REPLAYED: {"shaky"},
}
CHANGED_NOTHING = {"PROPOSAL_REJECTED", "PROPOSAL_ABANDONED"}
"""The errors that answer an id for good."""
SKIPPED = "skipped"


class Row(NamedTuple):
    position: int
    id: str
    account: str
    cents: int
    balance: int
    note: str


class State(NamedTuple):
    accounts: dict[str, int]
    journal: list[Row]
    mailed: list[str]
    rest: list[Any]
    percent: int = 100
    timers: Sequence[str] = ()
    """For each timer that was set or has fired, its payment's id followed by which of the two happened."""

    @classmethod
    def of(cls, db: sqlite3.Connection) -> State:
        rows = db.execute("SELECT * FROM journal ORDER BY position").fetchall()
        notes = [row[0] for row in db.execute("SELECT id FROM mailed ORDER BY rowid")]
        mailed, timers = [each for each in notes if " " not in each], [each for each in notes if " " in each]
        [(percent,)] = db.execute("SELECT percent FROM rates")
        return cls(glance(db)[1], [Row(*row[:6]) for row in rows], mailed, [row[6:] for row in rows], percent, timers)

    def balances_at(self, position: int) -> dict[str, int]:
        return dict.fromkeys("abc", 0) | {row.account: row.balance for row in self.journal[:position]}

    def flaws(self) -> Flaws:
        """The inconsistencies in this state. Empty if payments alone could have produced it."""
        sums, flaws, adds_up = dict.fromkeys("abc", 0), set(), True
        for row in self.journal:
            sums[row.account] += row.cents
            adds_up &= row.balance == sums[row.account]
        for name, cents in sums.items():
            if name not in self.accounts:
                flaws.add(f"accounts lack {name}")
            elif self.accounts[name] != cents:
                flaws.add(f"accounts have {self.accounts[name] - cents:+} for {name}")
        if not (adds_up or flaws):
            flaws.add("the balances do not add up")
        if any(row.note == ALTERED for row in self.journal):
            flaws.add("the journal has an altered note")
        return frozenset(flaws | {FLIPPED} if self.percent != 100 else flaws)


def glance(db: sqlite3.Connection) -> tuple[int, dict[str, int]]:
    """What a caller reads: the length of the journal, and the balances."""
    return db.execute("SELECT count(*) FROM journal").fetchone()[0], dict(db.execute("SELECT * FROM accounts"))


@dataclass
class Payment:
    id: str
    kind: str
    account: str
    cents: int
    note: str
    answers: list[tuple[int, int] | str] = field(default_factory=list)
    """Each receipt as position and balance, each error of ``CHANGED_NOTHING``, and ``SKIPPED``."""
    refusals: list[str] = field(default_factory=list)
    """The other errors that refuse a try."""
    open_tries: int = 0
    """The tries that may have taken effect."""
    details: set[str] = field(default_factory=set)
    """The stamp of each receipt, and the message of each error among the answers."""
    has_id: bool = True
    """A payment that is proposed without its id is never retried."""
    has_lost_result: bool = False
    """Whether a try was told that the payment was applied, but got no receipt."""


class Read(NamedTuple):
    node: str
    acknowledged: int
    """The highest position that a caller had seen when the read began."""
    position: int
    balances: dict[str, int]


@dataclass
class History:
    causes: set[str] = field(default_factory=set)
    """What the story has done so far."""
    alarms: dict[str, str] = field(default_factory=dict)
    """The first message of each alarm."""
    payments: list[Payment] = field(default_factory=list)
    reads: list[Read] = field(default_factory=list)
    mails: dict[str, set[str]] = field(default_factory=lambda: defaultdict(set))
    """By payment, the operation ids under which its mail was sent."""
    stamps_mailed: dict[str, set[str]] = field(default_factory=lambda: defaultdict(set))
    copies: Counter[str] = field(default_factory=Counter)
    notes: list[str] = field(default_factory=list)
    problems: list[str] = field(default_factory=list)
    """The verdicts and copies that were wrong at their time."""
    may_win: set[str] = field(default_factory=set)
    """The edits of a file that could have won a vote, because at some time no majority was able to vote against
    them."""
    spread_by: dict[str, str] = field(default_factory=dict)
    """How each edit has first reached a second node: ``tie`` if a sound node had lost to it, and otherwise ``copy``."""
    excuses: set[str] = field(default_factory=set)
    """Why answers may be contradicted: ``split`` for nodes with other logic or rows, ``keep`` for a choice of state."""


def false_alarms(history: History) -> Iterator[str]:
    for payment in history.payments:
        for code in payment.refusals:
            if not REFUSALS.get(code, set()) & history.causes:
                yield f"refused without a cause: {payment}"
        is_innocent = payment.cents != POISON_CENTS and f"accounts lack {payment.account}" not in history.may_win
        is_innocent &= payment.cents != SHAKY_CENTS
        is_wrongly_skipped = SKIPPED in payment.answers and "skip" not in history.causes
        if is_wrongly_skipped or (is_innocent and "PROPOSAL_ABANDONED" in payment.answers):
            yield f"abandoned without a cause: {payment}"
    for alarm, message in history.alarms.items():
        if not CAUSES[alarm] & history.causes:
            yield f"false alarm: {alarm}: {message}"


def contradictions(history: History, final: State) -> Iterator[str]:
    """Compare all that callers and the mail server were told with a node's final state."""
    yield from _repeats(final)
    if FLIPPED in final.flaws():
        yield f"{FLIPPED} has gone unnoticed"
    if history.excuses:
        return
    if flaws := final.flaws() - history.may_win:
        yield f"an altered state has won against a majority: {sorted(flaws)}"
    rows: dict[str, list[Row]] = defaultdict(list)
    for row in final.journal:
        rows[row.id].append(row)
    for payment in history.payments:
        if problem := _problem_of(payment, rows[payment.id], history):
            yield f"{problem}: {payment}; the journal has {rows[payment.id]}"
    for name in final.mailed:
        if not rows[name]:
            yield f"the ending of {name} was applied without its payment"
    for read in history.reads:
        if read.position < read.acknowledged:
            yield f"a read is stale: {read}"
        elif read.position > len(final.journal) or read.balances != final.balances_at(read.position):
            yield f"a read is contradicted: {read}; the journal gives {final.balances_at(read.position)}"


def _repeats(final: State) -> Iterator[str]:
    """No split excuses these, because each node remembers the ids that it has applied itself."""
    for name, times in Counter(row.id for row in final.journal).items():
        if times > 1:
            yield f"applied twice: {[row for row in final.journal if row.id == name]}"
    for name, times in Counter(final.mailed).items():
        if times > 1:
            yield f"the ending of {name} was applied {times} times"


def _problem_of(payment: Payment, rows: list[Row], history: History) -> str:
    told = payment.answers[0] if payment.answers else None
    if len(set(payment.answers)) > 1:
        return "a retry got another answer"
    if isinstance(told, tuple) and [told] != [(row.position, row.balance) for row in rows]:
        return "a receipt is contradicted"
    if payment.has_lost_result and not rows:
        return "not applied although a retry was told so"
    if rows and (isinstance(told, str) or not payment.open_tries):
        return "applied although it was refused"
    if rows and rows[0].note not in (payment.note, ALTERED):
        return "a field was lost"
    if rows and abs(rows[0].cents - payment.cents) > 1:  # Changed logic and the fee make one cent of a difference.
        return "another amount was paid"
    if (sent := len(history.mails.get(payment.id, ()))) != len(rows):
        return f"{sent} mails were enqueued"
    return ""
