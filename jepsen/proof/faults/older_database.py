"""The application's database goes back in time. The operator follows the printed remedy, and the work goes on."""

from random import Random
from typing import Any

from ....base.errors import OperationIdReused
from ....base.units import MILLISECOND, SECOND
from ....outbox.resource import Guarantee
from ....outbox.row_errors import RowError
from ....outbox.state.causes import Cause
from ....outbox.state.command_state import CommandState
from ....outbox.state.loss_table import LossStatus, Lost
from ....outbox.state.record import TERMINAL, CommandRecord
from ...invariants.outbox.losses import missing_effects, row_of
from ...invariants.outbox.rows import reports_disagreement
from ...sim.table import SOURCE, Database
from ..liveness import lift_limits
from ..stage import Stage
from .forgetting import WATCH_NS, ask, heal, insert, is_taken, require, restart, within
from .kind import kind, number, one_of

LANES = ("", "customer.a", "customer.b")
PAGE = 7

Loss = tuple[str, str]
"""What is lost, and the operation id."""


@kind(
    "source.restore",
    one_of("to", "backup", "standby", "standby", "standby", "idle-standby"),
    one_of("effects", 0, 1, 1),
    one_of("nodes", "running", "running", "leader-killed", "killed"),
    one_of("cancel", 0, 1),
    number("pick", 0, 999),
)
def restore_source(stage: Stage, to: str, effects: int, nodes: str, cancel: int, pick: int) -> bool:
    """The database goes back ``to`` a backup that is made now, or to a standby that lacks the last seconds. An idle
    standby lacks no transaction of the application. With ``effects``, the first resource is in the same database.
    """
    if (database := stage.world.database) is None:
        return False
    fault = OlderDatabase(stage, database, bool(effects), Random(pick))

    def finale() -> None:
        # If both sides went back, neither would have the rows in between.
        if stage.disaster is None and heal(stage, database) and fault.prepare(to):
            stage.happened["source.restore"] += 1
            fault.go_back(nodes, breaks_connections=to != "backup")
            fault.require_findings()
            fault.repair(cancel=bool(cancel), interrupted=nodes == "leader-killed")
            fault.work_on()

    stage.finales.append(finale)
    return False


def _is_cancelled_by_source(command: CommandRecord) -> bool:
    asked = any((Cause.BY_SOURCE, SOURCE) in each.causes for each in command.history)
    return asked and command.state is CommandState.CANCELLED


class OlderDatabase:
    def __init__(self, stage: Stage, database: Database, effects: bool, random: Random) -> None:
        self._stage, self._world, self._ledger = stage, stage.world, stage.properties.ledger
        self._database = database
        self._resource = stage.resource(0)
        self._has_effects = effects and self._resource.spec.guarantee is Guarantee.FENCED
        self._random = random
        self._backups = database.backup(), self._resource.backup()
        self._is_named = False
        """Whether the cluster certainly has a receipt for every row that it took since the backup."""
        self._staying: set[str] = set()
        """The rows that have come back, and that must stay in the table because their effects are lost."""
        self._suffix = "+" * len(stage.finales)
        self._recurring = f"recurring{self._suffix}"
        """The id of a row that is lost, and that the older database gives out again."""
        self._accepted: set[Loss] = set()
        """The losses that the operator has accepted after an earlier restore."""
        self._has_lost_rows = False

    def _orders(self, count: int, due_s: int = 0) -> list[str]:
        names = [f"order-{len(self._world.submitted) + place}" for place in range(count)]
        due_ns = due_s and self._world.elect().loop.cluster_time_ns() + due_s * SECOND
        for name in names:
            insert(self._stage, name, self._random.choice(LANES), due_ns, self._random.choice((0, 0, 1)))
        return names

    def _kill_leader(self) -> None:
        if leader := self._world.leader():
            self._world.kill(leader.name)

    def prepare(self, to: str) -> bool:
        """Make the work that will come back or be lost. Returns False if the cluster takes no rows."""
        world, database = self._world, self._database
        unwanted = f"unwanted{self._suffix}"
        if database.restored:  # The earlier backup belongs to a history that was given up.
            self._backups = database.backup(), self._resource.backup()
        losses = self._ledger.reference.at_end().machine.losses.by_number.values()
        given_up = (LossStatus.ACCEPTED, LossStatus.ABANDONED)
        self._accepted = {(each.lost, each.operation_id) for each in losses if each.status in given_up}
        lift_limits(world)
        for name in list(world.elect().applier.cluster.pauses):
            ask(self._stage, "resource.resume", name=name)
        insert(self._stage, unwanted, due_ns=world.elect().loop.cluster_time_ns() + 60 * SECOND)
        if not within(world, lambda: not database.operation_ids(), seconds=10):
            return False
        self._orders(6)
        if to != "backup":
            self._backups = database.backup(), self._resource.backup()
            self._is_named = True
        if to != "idle-standby":
            # If this is the first row that the standby lacks, the new row with its id gets the same number too.
            self._orders(before := self._random.choice((0, 4)))
            insert(self._stage, self._recurring)
            database.cancel(unwanted, in_time=False)
            self._orders(4 - before)
            if not is_taken(world, database, self._recurring):
                return False
        world.run_for(WATCH_NS)
        if to != "idle-standby":
            self._orders(3)
            self._orders(3, due_s=3)
            # The database goes back while these rows are unread, submitted, running or done.
            deadline_ns, last = world.now_ns + SECOND, self._ledger.last_index + self._random.randrange(16)
            world.run_until(lambda: self._ledger.last_index >= last or world.now_ns >= deadline_ns)
        return True

    def go_back(self, nodes: str, *, breaks_connections: bool) -> None:
        self._world.note("the database goes back")
        if nodes == "killed":
            restart(self._world)
        elif nodes == "leader-killed":
            self._world.later(self._random.randrange(2 * SECOND), self._kill_leader)
        lost_before = len(self._database.lost_rows)
        self._database.restore(self._backups[0])
        self._has_lost_rows = len(self._database.lost_rows) > lost_before
        self._database.server += breaks_connections
        if self._has_effects:
            self._resource.restore(self._backups[1])
        if self._is_named and nodes == "running":
            self._staying = {name for what, name in self._lost() if what == Lost.EFFECT} & self._database.commands()
        if self._recurring in self._database.lost_rows:
            insert(self._stage, self._recurring)
        self._orders(self._random.choice((0, 3)))

    # -- what is lost, and what the cluster says --------------------------------------------------

    def _lost(self) -> set[Loss]:
        """What the database and the resources lack of the commands that the committed log remembers."""
        machine, database = self._ledger.reference.at_end().machine, self._database
        lost: set[Loss] = {(Lost.EFFECT, name) for name in missing_effects(self._world, machine)}
        for redone in filter(None, map(machine.commands.get, self._ledger.redone)):
            if redone.state is CommandState.FAILED:  # The redo after an earlier restore has not brought it back.
                lost.add((Lost.EFFECT, redone.operation_id))
        for name in (*machine.commands, *machine.index_queue):
            if (command := machine.commands.get(row := row_of(machine, name))) is None:
                continue
            if row in database.lost_rows and (command.receipt or self._is_named):
                if (Lost.ROW, row) not in self._accepted:  # That includes the follow-ups since the acceptance.
                    lost.add((Lost.ROW, name))
            elif name in database.lost_cancellations and _is_cancelled_by_source(command):
                lost.add((Lost.CANCELLATION, name))
        return lost - self._accepted

    def _listed(self) -> list[dict[str, Any]]:
        pages = [ask(self._stage, "cluster.losses", limit=PAGE).value]
        while after := pages[-1]["next_after"]:
            pages.append(ask(self._stage, "cluster.losses", limit=PAGE, after=after).value)
        return [each for page in pages for each in page["commands"]]

    def _require_list(self) -> None:
        for _ in range(5):
            self._world.elect()
            self._world.run_for(WATCH_NS)
            listed, lost = {(each["lost"], each["id"]) for each in self._listed()}, self._lost()
            if listed == lost:
                break
        require(listed == lost, f"the list of losses lacks {sorted(lost - listed)}, and adds {sorted(listed - lost)}")
        for row in self._listed():
            if row["held"] and not row["may_have_been_applied"]:
                is_applied = self._world.resources[row["resource"]].holds(row["id"])
                require(not is_applied, f"{row['id']!r} is listed as {row['state']}, but took effect")
        causes = {each.cause for each in self._world.elect().health.findings()}
        lacks_effects = any(what == Lost.EFFECT for what, _ in lost)
        require(("lost-effects" in causes) == lacks_effects, f"health has {causes}, and lost are {sorted(lost)}")
        if self._has_lost_rows:
            require("disagreement" in causes, "health does not report the restored source")
        elif self._is_named:
            require("disagreement" not in causes, "health reports a source whose rows have merely come back")

    def require_findings(self) -> None:
        self._require_list()
        if self._random.random() < 0.5:
            restart(self._world)
            self._require_list()
        lost, deleted = self._lost(), self._staying - self._database.commands()
        require(not deleted, f"these rows were deleted as repeats although their effects are lost: {sorted(deleted)}")
        for name, code in self._database.refused().items() if self._is_named else ():
            cause = (Lost.EFFECT if code == RowError.EFFECT_LOST else Lost.ROW, name)
            require(cause in lost, f"the row of {name!r} has merely come back, and is refused with {code}")
        self._require_refusal()

    def _require_refusal(self) -> None:
        if self._recurring in self._database.lost_rows:
            is_refused = within(
                self._world, lambda: self._database.refused().get(self._recurring) == OperationIdReused.code
            )
            require(is_refused, "a new row under the id of a lost one is not refused")

    # -- the remedy, and more work ----------------------------------------------------------------

    def repair(self, *, cancel: bool, interrupted: bool) -> None:
        stage, listed = self._stage, self._listed()
        commands = self._ledger.reference.at_end().machine.commands
        positions = {each.operation_id: each.lane_position for each in commands.values()}
        if interrupted:
            self._world.later(self._random.randrange(300 * MILLISECOND), self._kill_leader)
        for name in sorted({each["name"] for each in listed if each["lost"] == Lost.EFFECT}):
            require((job := ask(stage, "cluster.redo", resource=name)).done, f"the remedy is refused: {job}")
        orphans = self._ledger.redone.intersection(each["id"] for each in listed if each["row_lost"])
        require(not orphans, f"these commands were redone although their rows are lost: {sorted(orphans)}")
        require((job := ask(stage, "cluster.accept", name=SOURCE, cancel=cancel)).done, f"the remedy is refused: {job}")
        commands = self._ledger.reference.at_end().machine.commands
        redone = [
            commands[name] for name in sorted(self._ledger.redone - self._ledger.redriven, key=positions.__getitem__)
        ]
        for lane in {(each.resource, each.lane) for each in redone if each.lane}:
            order = [each.lane_position for each in redone if (each.resource, each.lane) == lane]
            require(order == sorted(order), f"lane {lane} is redone in another order")
        for command in filter(None, (commands.get(each["id"]) for each in listed if each["held"] and cancel)):
            # An operator may have redriven or resolved the command meanwhile.
            decided = command.operation_id in self._ledger.redriven or command.state in TERMINAL
            require(
                command.cancel_ns or (decided and command.attempt) or command.deadline_ns, f"{command} is not cancelled"
            )
        self._world.run_for(WATCH_NS)
        self._world.elect()
        require(not reports_disagreement(self._world), "health still reports a loss that was accepted")
        left = [each for each in self._listed() if each["row_lost"] or not (each["follows"] or each["cancel_asked"])]
        # If a row was accepted after an earlier restore, only the remedy's last step gives up its command's effect.
        older = [each for each in left if (Lost.ROW, each["follows"] or each["id"]) in self._accepted]
        require(left == older, f"these losses are left after the remedy: {left}")
        for name in sorted({each["resource"] for each in older}):
            require((job := ask(stage, "cluster.accept", name=name)).done, f"the remedy is refused: {job}")
        if older:
            left = [each for each in self._listed() if each["row_lost"]]
            require(not left, f"these losses are left after the whole remedy: {left}")

    def work_on(self) -> None:
        """The rest of the run requires that this work ends, and that the rows which came back leave the table."""
        self._require_refusal()
        if self._recurring in self._database.lost_rows:
            self._database.delete(self._recurring)
            insert(self._stage, self._recurring)
            self._require_refusal()
            renamed = f"renamed{self._suffix}"
            self._world.submitted[renamed] = self._world.submitted[self._recurring]._replace(operation_id=renamed)
            self._database.rename(self._recurring, renamed)
        self._database.has_unnamed_rows |= not self._is_named
        self._orders(6)
