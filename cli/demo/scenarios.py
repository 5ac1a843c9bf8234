"""The demo's scenarios. Each injects faults while payments continue, and records what the final check must find."""

import random
from collections.abc import Awaitable, Callable
from typing import NamedTuple

from ...api.status import Status
from ...base.errors import CheckFailed
from ...testing.cluster.local import until
from ..output import token_text
from . import paused_holder
from .evidence import Evidence
from .payments import LEDGER_FILE, RESOURCE, THINK_S, Payment
from .proof import Assertion, prove
from .stage import Stage

WARM_UP = 40
"""How many payments are answered before the first fault is injected."""
CATCH_TRIES = 5

STAGES = {
    "detect": "until the leader's absence was noticed",
    "elect": "until a majority had voted",
    "catch-up": "until all committed entries were applied",
    "fence": "until the ledger had stored the new token",
    "reconcile": "until unfinished commands were taken over",
    "first-effect": "until the first payment was in the ledger",
}


async def stale_leader(stage: Stage) -> None:
    tell = stage.narrator
    leader = await _opening(stage)
    tell.act("The leader freezes in the middle of a payment")
    tell.say(
        "Garbage collection, a stuck disk or a suspended VM can pause a process at any instruction, without it "
        "noticing. Here SIGSTOP pauses the leader just before it writes a payment."
    )
    payment = await _freeze_in_payment(stage, leader)
    node, token = leader.node_id, token_text(leader.resources[RESOURCE].token)
    tell.fact(f"{node} executes {payment.operation_id} under token {token}, and is frozen before the ledger has it")
    stage.payments.note("late-write", operation_id=payment.operation_id, node=node)

    tell.act("Another node takes over")
    tell.say(f"{node} still believes that it leads. The others continue without it:")
    successor = await stage.elected(besides=[node])
    done = await stage.reached("succeeded", successor.node_id, payment)
    _tell_election(stage, successor)
    tell.fact(
        f"{successor.node_id} has executed {payment.operation_id} (attempt {done.attempt}), under token "
        f"{token_text(done.token)}"
    )
    await stage.payments.answered_more(10)
    tell.fact(
        f"payments continue after a gap of {stage.payments.longest_gap_s:.1f} s, which includes that payment's "
        f"built-in delay of {THINK_S} s"
    )
    await stage.pause()

    tell.act("The old leader wakes, and writes")
    tell.say(
        f"{node} resumes where it stopped, and writes {payment.operation_id}. It has already passed its own "
        "leadership checks, so only the ledger can stop the write."
    )
    stage.thaw(node)
    refusal = await stage.refusal(payment, within_s=5)
    if refusal is None:
        tell.fact("the ledger has no record of a refusal")
    else:
        tell.fact(
            f"the ledger refuses it: {refusal.reason}, token {refusal.token} when it has accepted {refusal.stored} of "
            f"{refusal.stored_holder.partition('/')[0]}"
        )
    await _follows(stage, node)
    tell.fact(f"{node} sees the higher term and becomes a follower")
    await stage.payments.answered_more(10)
    await stage.finish()


async def crash_loop(stage: Stage) -> None:
    tell = stage.narrator
    leader = await _opening(stage)
    tell.act("kill -9 before the effect")
    tell.say("The leader dies while it executes a payment that is not in the ledger yet.")
    payment = await _freeze_in_payment(stage, leader)
    stage.kill(leader.node_id)
    tell.fact(f"{leader.node_id} is killed; the ledger does not have {payment.operation_id}")
    stage.payments.note("tried-again", operation_id=payment.operation_id)
    leader = await _replaced(stage, leader, payment, "executed now, for the first time")

    tell.act("kill -9 after the effect, before its outcome is committed")
    tell.say(
        "The hard case: the payment is in the ledger, but its outcome is not committed. To force this, the followers "
        "are frozen until the leader has been killed."
    )
    payment = stage.payments.pay("pay_slowly")
    await stage.reached("dispatched", leader.node_id, payment)
    followers = stage.others(leader.node_id)
    stage.freeze(*followers)
    await until(lambda: stage.in_ledger(payment), within_s=10, what=f"{payment.operation_id} in the ledger")
    stage.kill(leader.node_id)
    stage.thaw(*followers)
    tell.fact(f"{leader.node_id} is killed; the ledger has {payment.operation_id}, but no outcome is committed")
    stage.payments.note("recognised", operation_id=payment.operation_id)
    leader = await _replaced(stage, leader, payment, "retried; the ledger returns its stored result")

    tell.act("kill -9 at any moment")
    await stage.payments.answered_more(random.Random(stage.seed).randint(5, 40))
    payment = stage.payments.pay()
    stage.kill(leader.node_id)
    tell.fact(f"{leader.node_id} is killed just after {payment.operation_id} was submitted")
    await _replaced(stage, leader, payment, "done")
    await stage.finish()


async def partition(stage: Stage) -> None:
    tell = stage.narrator
    node = (await _opening(stage)).node_id
    tell.act("The network cuts the leader off in the middle of a payment")
    tell.say("Its links to the other nodes go silent. It keeps running, and it still reaches the ledger.")
    payment = stage.payments.pay("pay_late")
    await stage.reached("dispatched", node, payment)
    stage.isolate(node)
    tell.fact(f"{node} is cut off while it executes {payment.operation_id}")

    tell.act("The majority elects another leader")
    successor = await stage.elected(besides=[node])
    await stage.reached("succeeded", successor.node_id, payment)
    _tell_election(stage, successor)
    if refusal := await stage.refusal(payment, within_s=2):
        stage.payments.note("late-write", operation_id=payment.operation_id, node=node)
        tell.fact(f"the ledger refused {node}'s write: {refusal.reason}, token {refusal.token} < {refusal.stored}")
    else:
        stage.payments.note("recognised", operation_id=payment.operation_id)
        tell.fact(f"{node}'s write came before the new token; the ledger recognised the second attempt as a duplicate")
    await stage.payments.answered_more(10)
    await stage.pause()

    tell.act("The network heals")
    stage.heal(node)
    await _follows(stage, node)
    tell.fact(f"{node} drops the entries that it could not commit, and follows")
    await stage.payments.answered_more(10)
    await stage.finish()


async def rolling(stage: Stage) -> None:
    tell = stage.narrator
    leader = await _opening(stage)
    tell.act("Each node is stopped and started again, the leader last")
    tell.say("On SIGTERM a node finishes its running effects, transfers leadership and exits. Payments continue.")
    for node in [*stage.others(leader.node_id), leader.node_id]:
        stage.payments.reset_gap()
        codes = await stage.stop(node)
        await stage.payments.answered_more(5)
        await stage.pause()
        status = await stage.ready()
        stage.start(node)
        await stage.cluster.caught_up(status.commit_index)
        await stage.payments.answered_more(5)
        role = "the leader" if node == leader.node_id else "a follower"
        tell.fact(
            f"{node}, {role}: exited with {codes[node]}, is back and has caught up; longest time without an answer "
            f"{stage.payments.longest_gap_s:.2f} s"
        )
    await stage.finish()


def _prove_payments(stage: Stage) -> list[Assertion]:
    stage.narrator.say(
        "All nodes have stopped. The checks read only the ledger, the Raft logs and the client's journal."
    )
    return prove(Evidence.read(stage.folder, stage.cluster.nodes))


class Scenario(NamedTuple):
    play: Callable[[Stage], Awaitable[None]]
    title: str
    verdict: str
    promise: str = "each payment took effect exactly once (guarantee: fenced)"
    prove: Callable[[Stage], list[Assertion]] = _prove_payments
    query: tuple[str, str] = (f"{LEDGER_FILE} 'SELECT * FROM fencepost_refusals'", "what the ledger refused")
    view: str = ""
    """The part of the status page that ``--open`` shows for this scenario, as a URL fragment."""


SCENARIOS = {
    "stale-leader": Scenario(
        stale_leader,
        "a frozen leader's late write",
        "a former leader's late write was refused by the ledger",
    ),
    "crash-loop": Scenario(
        crash_loop, "leaders that crash during a payment", "three leaders were killed during payments"
    ),
    "partition": Scenario(
        partition, "a partitioned leader", "the majority continued without the leader that was cut off"
    ),
    "rolling": Scenario(rolling, "a restart of every node under load", "every node was restarted under load"),
    "paused-holder": Scenario(
        paused_holder.play,
        "a worker that pauses past its lease",
        "a former holder's late write was refused by the database",
        promise="each invoice number was used exactly once",
        prove=paused_holder.prove,
        query=(f"{paused_holder.DATABASE_FILE} 'SELECT * FROM invoices'", "who wrote under which token"),
        view="#scopes",
    ),
}


# -- parts ------------------------------------------------------------------------------------------


async def _opening(stage: Stage) -> Status:
    tell = stage.narrator
    number = len(stage.cluster.nodes)
    tell.act(f"{number} nodes and a ledger")
    tell.say(f"{number} processes replicate a log of payments. Only the leader executes them, in a SQLite ledger.")

    async def started() -> bool:
        return set(await stage.cluster.statuses()) >= set(stage.cluster.running())

    # Wait for all nodes, not just a majority, because a node that is still starting cannot be stopped gracefully.
    await until(started, within_s=30, what="an answer from every node")
    status = await stage.elected(first_effect=False)
    if gone := [node for node in stage.cluster.nodes if node not in stage.cluster.running()]:
        # Fail if any node is missing, because the scenario may need all of them.
        raise CheckFailed(
            f"{', '.join(gone)} exited unexpectedly: {stage.cluster.last_line(gone[0])}", next_step="run it again"
        )
    tell.fact(
        f"{status.node_id} leads in term {status.term}; it claimed the ledger with token "
        f"{token_text(status.resources[RESOURCE].token)}, so lower tokens are now refused"
    )
    stage.payments.reset_gap()
    stage.payments.begin()
    await stage.payments.answered_more(WARM_UP)
    tell.fact(f"{stage.payments.answered} payments have succeeded, and a client keeps submitting more")
    await stage.pause()
    return status


async def _freeze_in_payment(stage: Stage, leader: Status) -> Payment:
    """Freeze the leader after it has dispatched a payment, but before the payment reaches the database.

    On a busy machine the payment may finish first. The leader is then resumed, and another payment is tried.
    """
    node = leader.node_id
    for _ in range(CATCH_TRIES):
        payment = stage.payments.pay("pay_slowly")
        await stage.reached("dispatched", node, payment)
        stage.freeze(node)
        if not await stage.in_ledger(payment):
            return payment
        stage.thaw(node)
    raise CheckFailed(
        f"{node} finished a payment of {THINK_S} s before it could be frozen, {CATCH_TRIES} times; nothing was shown",
        next_step="run it again when this machine is less busy",
    )


async def _follows(stage: Stage, node: str) -> None:
    async def look() -> bool:
        status = await stage.status(node)
        return status is not None and status.role == "follower" and bool(status.leader)

    await until(look, within_s=15, what=f"{node} as a follower")


async def _replaced(stage: Stage, leader: Status, payment: Payment, what: str) -> Status:
    """Wait for a killed leader's successor to finish the payment, then restart the killed node."""
    tell = stage.narrator
    successor = await stage.elected(besides=[leader.node_id])
    await stage.reached("succeeded", successor.node_id, payment)
    _tell_election(stage, successor)
    tell.fact(f"{payment.operation_id}: {what}")
    await stage.pause()
    stage.start(leader.node_id)
    await stage.cluster.caught_up(successor.commit_index)
    tell.fact(f"{leader.node_id} is started again and has caught up")
    stage.payments.reset_gap()
    await stage.payments.answered_more(5)
    return await stage.ready()


def _tell_election(stage: Stage, status: Status) -> None:
    record = status.last_election
    assert record is not None  # Stage.elected has already waited for the election's record.
    stage.narrator.fact(f"{status.node_id} leads in term {record.token.term}. The failover took:")
    stage.narrator.rows([(row.stage, f"{row.seconds:.3f} s", STAGES.get(row.stage, "")) for row in record.stages])
