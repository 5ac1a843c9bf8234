"""What must hold after a run of the bank. Each function yields a sentence for each violation."""

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any, NamedTuple

from ..store.programs import NODES
from ..store.runner import Contents


class Withdrawal(NamedTuple):
    """An acknowledged withdrawal. ``paid`` is what its customer was told, or None if the customer did not wait."""

    payout: str
    account: str
    cents: int
    to: str
    paid: bool | None


def check_books(
    deposits: Mapping[str, int],
    withdrawals: Sequence[Withdrawal],
    transfers: Sequence[tuple[Any, ...]],
    files: Mapping[str, Contents],
) -> Iterator[str]:
    """Every request was answered, so the provider and each node must have exactly these withdrawals."""
    ordered = [(each.payout, each.to, each.cents) for each in withdrawals]
    yield from _compare("the provider's transfers", [row[:3] for row in transfers], ordered)
    paid = {key: cents for key, _, cents, is_paid in transfers if is_paid}
    if misled := [each for each in withdrawals if each.paid not in (None, each.payout in paid)]:
        yield f"{len(misled)} customers were told the wrong outcome, such as {misled[0]}"
    balances, payouts = dict(deposits), []
    for each in withdrawals:
        balances[each.account] -= paid.get(each.payout, 0)
        payouts.append((each.payout, each.account, each.cents, "succeeded" if each.payout in paid else "failed"))
    for node, tables in files.items():
        yield from _compare(f"{node}'s accounts", tables["accounts"], balances.items())
        yield from _compare(f"{node}'s payouts", tables["payouts"], payouts)


def _compare(what: str, found: Iterable[object], expected: Iterable[object]) -> Iterator[str]:
    surplus = Counter(found)
    surplus.subtract(expected)
    for kind, rows in (("missing", -surplus), ("unexpected", +surplus)):
        if rows:
            yield f"{what}: {rows.total()} {kind}, such as {next(iter(rows))}"


def check_coverage(counts: Counter[str]) -> Iterator[str]:
    """A repeated transfer shows that a fault has hit a leader in the middle of a payout."""
    kinds = ["declined", "retries", "repeated transfers", "whole snapshots", *(f"changes on {node}" for node in NODES)]
    yield from (f"the run shows too little: no {kind}" for kind in kinds if not counts[kind])
