"""One installation of the shop, with its customers, its operator and the judge."""

import random
import textwrap
import time
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from .customers import Customers, Load
from .databases import Postgres, Sqlite
from .forms import Cluster, Single
from .judge import Judge
from .operator import Operator
from .processes import Processes, Product
from .providers import Providers
from .rules import LEDGERS, PATIENCE_S, Evidence, Violation, Work

LOOK_EVERY_S = 2.0
RECOVERY_S = 90.0
"""How long an alarm may outlast its cause while no work ends. Health counts the errors of the last minute."""


LOADS = {
    "quiet": Load(10, 10, 2),
    "steady": Load(1, 3, 4),
    "busy": Load(0.3, 2, 4),
    "lively": Load(0.1, 2, 16, at_once=2),
    # Fifty orders a second remain after those that are rolled back. Two cores cannot execute that many full orders.
    "brisk": Load(0.019, 2, 64, at_once=8, charge_only=0.9),
    "rush": Load(0.01, 2, 64),
}
DATABASES: dict[str, type[Sqlite | Postgres]] = {"sqlite": Sqlite, "postgres": Postgres}
FORMS: dict[str, type[Single | Cluster]] = {"single": Single, "cluster": Cluster}


@dataclass(frozen=True)
class Plan:
    seed: int
    form: str
    database: str
    load: str
    events: tuple[str, ...]
    keep_rows: bool = True
    """No seed changes this field or the next two, so the shop has default settings unless the caller asks."""
    attempts: int | None = None
    on_end_in_lane: bool = False
    query: bool = False
    """Whether the ``naked`` effect can ask its provider."""
    orders: int = 0
    """The size of the event ``total_loss``."""
    failovers: int = 0
    """The size of the events ``lagging_failovers`` and ``synchronous_failovers``."""
    restores: int = 0
    """The size of the event ``restores``."""
    primaries: tuple[str, ...] = ("crashes",)
    """What the old primary does in each failover, in turn."""
    pooler: bool = False

    def __str__(self) -> str:
        options = " --no-keep-rows" * (not self.keep_rows) + " --on-end-in-lane" * self.on_end_in_lane
        options += f" --attempts {self.attempts}" if self.attempts else ""
        return f"{self.seed} {self.form} {self.database} {self.load} {','.join(self.events)}{options}"


class Site:
    """Runs from its creation until ``stack`` closes."""

    def __init__(self, plan: Plan, product: Product, folder: Path, stack: ExitStack) -> None:
        self.plan, self.folder, self.load = plan, folder, LOADS[plan.load]
        self.stack = stack
        self.figures: list[str] = []
        """What the events have measured, for the summary of the run."""
        self.random = random.Random(f"events {plan.seed}")
        self.keeps_rows = plan.keep_rows
        self.hold_option = ["--hold"] * ("safe-defaults" in product.lacks)
        self.note(repr(plan))
        self.database = DATABASES[plan.database](folder, stack)
        if isinstance(self.database, Postgres) and (plan.pooler or set(plan.primaries) != {"crashes"}):
            self.database.add_address(stack, pooler=plan.pooler)
        self.providers = stack.enter_context(Providers().serving())
        self.processes = Processes(product, folder, self.note)
        stack.callback(self.processes.close)
        self.processes.environment["DATABASE_URL"] = self.database.url
        in_lane = plan.on_end_in_lane
        self.form = FORMS[plan.form](self.processes, stack, self._shop_settings(in_lane))
        self.customers = Customers(self.form.web_ports, plan.seed, self.load)
        evidence = Evidence(self.customers.orders, {}, [], self.load.period_s, in_lane)
        self.judge = Judge(evidence, self.form, self.database, self.providers, self.note)
        self.operator = Operator(self.form, self.database, self.providers, self.judge, self.note)
        self.form.start(*(name for name in self.processes.programs if name not in self.form.node_hosts))
        self.form.start(*self.form.node_hosts)
        self.form.fencepost("wait", "--for", "ready")
        self.schedule_renewal()

    def _shop_settings(self, in_lane: bool) -> dict[str, Any]:
        source = {} if self.keeps_rows else {"keep_rows": 0}
        if "safe-defaults" in self.processes.product.lacks:
            source = {"keep_rows": 86_400} if self.keeps_rows else {}
        return {
            "provider": self.providers.server_port,
            "source": source,
            "charge": {"on_end_in_lane": True} if in_lane else {},
            "query": self.plan.query,
            "retry": {"max_attempts": self.plan.attempts} if self.plan.attempts else {},
            "period_s": self.load.period_s,
            "ledgers": LEDGERS,
            "driver": {"prepare_threshold": None} if self.plan.pooler and self.plan.database == "postgres" else {},
        }

    def note(self, text: str) -> None:
        with (self.folder / "judge.log").open("a") as log:
            print(time.strftime("%T", time.gmtime()), textwrap.indent(text, "    ").strip(), file=log)

    def report(self, figures: str) -> None:
        self.note(figures)
        self.figures.append(figures)

    def schedule_renewal(self) -> None:
        period = self.judge.read().next_renewal().ticket
        self.processes.wait_until(lambda: self.customers.post("schedule", period=period), "the recurring job")

    def await_alarm(self, at_least_s: float = 0) -> str:
        """Wait until the check fails, and return what it says. Returns nothing if the work gets done without one."""
        self.processes.supervise(at_least_s)
        began = time.time()
        while not (alarm := self.judge.alarm()) and self.judge.waiting(began):
            self.processes.supervise(LOOK_EVERY_S)
        if self.random.random() < 0.2 and alarm:
            self.note("the operator is late")  # The alarm must last, and the trouble has time to spread.
            arrives_at = time.monotonic() + PATIENCE_S + 4 * LOOK_EVERY_S
            while time.monotonic() < arrives_at:
                self.processes.supervise(2 * LOOK_EVERY_S)
                alarm = self.judge.alarm() or alarm
        return alarm

    def recover(self, due_by: float | None = None, *, quiet: bool = True) -> None:
        """Let the operator answer alarms, until the due work has ended and, with ``quiet``, the check passes."""
        due_by = due_by or time.time()
        first_seen: dict[frozenset[Work], float] = {}
        while True:
            alarm, waiting = self.judge.alarm(), self.judge.waiting(due_by)
            if not waiting and not (alarm and quiet):
                return
            if time.monotonic() > first_seen.setdefault(frozenset(waiting), time.monotonic()) + RECOVERY_S:
                if waiting:
                    raise Violation(2, f"{waiting[0]} does not end, although the operator followed the manual: {alarm}")
                raise Violation(3, f"nothing has been wrong for {RECOVERY_S:g} s, but the check fails: {alarm}")
            if alarm:
                self.operator.attend(alarm)
            self.processes.supervise(LOOK_EVERY_S)
