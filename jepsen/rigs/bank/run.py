"""One run: the bank's customers under the nemesis, and then the audit."""

import asyncio
from collections import Counter
from collections.abc import Callable, Iterator
from itertools import takewhile
from pathlib import Path

from ..store.nemesis import Nemesis
from ..store.programs import Programs
from ..store.runner import Outcome, read_tables, running
from . import program, provider
from .customers import DEPOSITS, Customers
from .rules import check_books, check_coverage

_PROVIDER_FILE = "provider.db"
_ENTRIES_EACH = 4
"""A withdrawal takes at least this many entries: itself, its payout, the follow-up, and the machine's ending."""
_TABLES = ("accounts", "payouts")


def run(folder: Path, seed: int, withdrawals: int, note: Callable[[str], None], prelude: str = "") -> Outcome:
    """Every fault once, and more until ``withdrawals`` are answered. Raises :class:`CheckFailed` if it gets stuck."""
    # A snapshot grows with the run, so a longer run takes them less often.
    programs = Programs(folder, program.__name__, prelude=prelude, snapshot_entries=max(250, withdrawals // 20))
    customers = Customers(programs, seed)
    counts = asyncio.run(_drive(programs, customers, seed, withdrawals, note))
    files = {node: read_tables(programs.state_folder(node) / program.FILE, _TABLES) for node in programs.nodes}
    transfers = read_tables(folder / _PROVIDER_FILE, ["transfers"])["transfers"]
    paid = [cents for _, _, cents, is_paid in transfers if is_paid]
    counts["declined"] = len(transfers) - len(paid)
    violations = [*check_books(DEPOSITS, customers.withdrawals, transfers, files), *programs.errors()]
    # Nobody redrives or resolves a payout here, so each has one ending.
    if repeated := {line["payout"] for line in programs.events(program.REPEATED)}:
        violations.append(f"{len(repeated)} endings were applied twice, such as that of {min(repeated)}")
    violations += check_coverage(counts)
    return Outcome(f"{len(customers.withdrawals)} withdrawals, {sum(paid)} cents paid", violations, counts)


async def _drive(
    programs: Programs, customers: Customers, seed: int, withdrawals: int, note: Callable[[str], None]
) -> Counter[str]:
    requests: Counter[str] = Counter()

    def progress() -> int:
        """Both withdrawals and payouts must go on during a fault."""
        return min(len(customers.withdrawals), len(requests))

    def faults(nemesis: Nemesis) -> Iterator[str]:
        yield from nemesis.round()
        while progress() < withdrawals:
            yield from takewhile(lambda _: progress() < withdrawals, nemesis.round())

    async with provider.serving(programs.folder / _PROVIDER_FILE, requests) as port:
        programs.environment[program.PROVIDER_PORT] = str(port)
        async with running(programs, seed, lambda: _ENTRIES_EACH * progress(), note) as (nemesis, group):
            working = group.create_task(customers.run())
            await nemesis.run(faults(nemesis))
            customers.ending = True
            await working
            await customers.see_settled()
    return nemesis.counts + customers.counts + Counter({"repeated transfers": requests.total() - len(requests)})
