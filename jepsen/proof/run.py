"""One run of a plan: start, faults, healing, a liveness check, light load and the final scan."""

import re
import time
from collections import Counter
from collections.abc import Iterable
from typing import NamedTuple

from ...base.units import MILLISECOND, SECOND
from ...testing.virtual.violation import Violation
from ..invariants import final_scan
from ..sim.streams import stream
from ..sim.users.load import Load, LoadSettings
from .changes import propose_changes
from .disaster import Disaster
from .faults import KINDS
from .faults.features import stall
from .faults.operators import ask_about_commands
from .initial_states.past import begin
from .liveness import Liveness
from .majority import lose_minority
from .plan import Fault, Plan
from .resubmitting import resubmit_forgotten
from .schedule import DISASTERS, EXTRAS, SLOW_LOAD
from .shrink import Failure
from .stage import Stage
from .world_setup import world_of

QUIET_THINK_NS = 25 * SECOND
"""Mean time between a client's requests after healing."""
RECOVERY_NS = 6 * SECOND
"""The duration of the second fault phase, which follows the loss and recovery of the whole cluster."""
CLOCKS_STEPPED = {"clock.jump": 1, "clock.wrong": 1, "clock.skew": 99}
"""How many clocks each kind of fault steps. A skew steps them all."""

LOAD = LoadSettings(proposals=0.25, reads=0.2, consistencies=("linearizable", "linearizable", "lease", "stale"))


class Result(NamedTuple):
    """The result of a run."""

    seed: int
    nodes: int
    failure: Failure | None
    virtual_ns: int
    processor_s: float
    """CPU time, which does not depend on the machine's load."""
    events: int
    digest: str
    """A hash of all events. Equal digests mean identical runs."""
    faults: Counter[str]
    hard_state: str


class Run:
    """A single run. Call ``run`` only once."""

    def __init__(self, plan: Plan) -> None:
        self.plan = plan
        self.world = world_of(plan)
        self._failure: Failure | None = None
        self._stepped: int | None = None
        """How many clocks were stepped since a recovery. None except between a recovery and its first leader."""
        try:
            if plan.hard_state:
                with self.world:
                    begin(self.world, plan.hard_state, stream(plan.seed, "hard state"))
        except Exception as error:
            # The real stores write the initial state, so a storage bug can raise an error before the run begins.
            self._failure = failure_of(error, 0)
        self.stage = Stage(self.world)
        think_ns = int(plan.settings["think_ms"]) * MILLISECOND
        # Saved plans call this setting "wishes".
        operator_requests = bool(plan.settings.get("wishes", 0))
        self.load = Load(
            self.world,
            LOAD._replace(
                clients=plan.clients,
                think_ns=think_ns,
                timed=0.2 if operator_requests else 0.0,
                decides=operator_requests,
            ),
        )
        self.liveness = Liveness(self.world, self.stage, self.load, plan.nodes)

    def run(self) -> Result:
        """Run the plan. A violation is returned in the result; only a bug in the test harness raises an exception."""
        began = time.process_time()
        failure = self._failure
        with self.world:
            try:
                if failure is None:
                    self._run_phases()
            except Exception as error:
                failure = failure_of(error, self.world.now_ns)
        return self.result(failure, time.process_time() - began)

    def _run_phases(self) -> None:
        world, plan, stage = self.world, self.plan, self.stage
        world.start_all()
        stage.supervise()
        self.load.start()
        if holders := int(plan.settings.get("holders", 0)):
            stage.contenders.start(holders)
        self._inject(plan.faults, plan.safety_ns)
        for finale in stage.finales[-int(plan.settings.get("finales", 1)) :]:
            finale()
        if stage.disaster is not None:
            stage = self._recover(stage.disaster)
        if plan.settings.get("majority_only"):
            lose_minority(stage)
        if not stage.lost_for_good:
            stage.heal()
        self.liveness.check_recovery()
        stage.subscribers.finish()
        if holders:
            stage.contenders.serve_all()
        self.load.settings = self.load.settings._replace(think_ns=QUIET_THINK_NS)
        with self.liveness.without_priorities():
            if where := plan.settings.get("lacking"):
                stall(stage, str(where))
            # Other faults seldom leave a leader in peace for long enough to judge these.
            for kind in (SLOW_LOAD, "machine.slow", "resource.partly-broken"):
                for fault in [fault for fault in plan.faults if fault.kind == kind][:1]:
                    KINDS[kind].inject(stage, fault.parameters)
        self.liveness.check_stability(plan.quiet_ns)
        final_scan(world)
        if stage.contenders.restore_after_ns:
            stage.contenders.restore(stage.properties)
        elif any(fault.kind == "clients.late-retry" for fault in plan.faults):
            resubmit_forgotten(stage)

    def _inject(self, faults: Iterable[Fault], for_ns: int) -> None:
        for fault in faults:
            self.world.later(fault.at_ns, self._do, self.stage, fault.kind, fault.parameters)
        propose_changes(self.stage, for_ns, int(self.plan.settings.get("enqueues", 0)))
        self.world.run_for(for_ns)

    def _recover(self, disaster: Disaster) -> Stage:
        """Recover the cluster after its total loss, and inject the plan's first faults again into the recovered
        cluster.
        """
        world, plan = self.world, self.plan
        self.load.abandon()
        stage = self.stage = self.stage.recover(disaster)
        self.liveness = Liveness(world, stage, self.load, plan.nodes)
        stage.supervise()
        self._stepped = 0
        self._watch_for_leader()
        self.load.start()
        ask_about_commands(stage, RECOVERY_NS)
        self._inject([fault for fault in plan.faults if fault.kind not in DISASTERS], RECOVERY_NS)
        return stage

    def _do(self, stage: Stage, kind: str, parameters: dict[str, int | float | str]) -> None:
        """Inject one fault."""
        if stage.over:
            return
        if (kind in EXTRAS and not self._has_active_leader()) or not self._may_step_clocks(CLOCKS_STEPPED.get(kind, 0)):
            stage.later(SECOND // 2, self._do, stage, kind, parameters)
            return
        stage.world.note("fault", kind, *(f"{name}={value}" for name, value in parameters.items()))
        if KINDS[kind].inject(stage, parameters):
            stage.happened[kind] += 1

    def _has_active_leader(self) -> bool:
        return (leader := self.world.leader()) is not None and leader.active

    def _watch_for_leader(self) -> None:
        if self._has_active_leader():
            self._stepped = None
        else:
            self.stage.later(10 * MILLISECOND, self._watch_for_leader)

    def _may_step_clocks(self, count: int) -> bool:
        """The guarantees exclude a recovery in which the right clocks are not a majority."""
        if count and self._stepped is not None:
            if all(len(node.raft.configuration.voters) <= 2 * (self._stepped + count) for node in self.world.up()):
                return False
            self._stepped += count
        return True

    def result(self, failure: Failure | None, processor_s: float) -> Result:
        world, plan, tally = self.world, self.plan, self.stage.tally
        return Result(
            plan.seed,
            plan.nodes,
            failure,
            world.now_ns,
            processor_s,
            world.agenda.last_order,
            world.trace.digest(),
            self.stage.happened + tally.happened,
            plan.hard_state,
        )


def failure_of(error: BaseException, at_ns: int) -> Failure:
    """Classify the exception that ended a run."""
    causes = [error]
    while causes[-1].__cause__ is not None:
        causes.append(causes[-1].__cause__)
    named = next((each for each in causes if hasattr(each, "property_name")), None)
    if named is not None:
        about = str(named.property_name)
    elif isinstance(causes[-1], Violation):
        about = _masked(str(causes[-1]))
    else:
        about = f"{type(causes[-1]).__name__}: {_masked(str(causes[-1]))}"
    return Failure(about, at_ns, str(error))


def _masked(text: str) -> str:
    """The last line of a violation, with numbers and node names masked so that failures can be compared."""
    last = text.strip().rsplit("\n", 1)[-1]
    return re.sub(r"\bn?\d[\d.:]*\b", "#", last.split(" ms: ", 1)[-1])[:200]
