"""Callers that pay, retry and read on any node, and record what they are told."""

import asyncio
from uuid import UUID

from ....base.errors import FencepostError, Outcome, ResultLost
from ....testing.virtual.violation import Violation
from .fleet import TICK_S, WITHIN_S, Fleet
from .program import POISON_CENTS, SHAKY_CENTS
from .rules import CHANGED_NOTHING, DROPPED, NOT_REPLAYED, SKIPPED, Payment, Read, glance

TIMEOUT_S = 2.0


class Callers:
    def __init__(self, fleet: Fleet, poison_share: float) -> None:
        self._fleet, self._chance, self._history = fleet, fleet.chance, fleet.history
        self._acknowledged = 0
        self._poison_share = poison_share

    async def call(self) -> None:
        chance, payments = self._chance, self._history.payments
        while True:
            await asyncio.sleep(chance.choice([0, 0.02, 0.3, 1.2]))
            name, roll = chance.choice(self._fleet.names), chance.random()
            if roll < 0.3:
                await self.read(name)
            elif roll < 0.5 and payments:
                if (payment := chance.choice(payments[-chance.choice([3, 30, 300]) :])).has_id:
                    await self.pay(name, payment)
            elif name in self._fleet.nodes:
                await self.pay(name, self.new_payment(name, is_poison=chance.random() < self._poison_share))

    async def burst(self, name: str, *, shaky_share: float = 0) -> None:
        """Send payments at the same moment, so that they share batches and depend on each other. Some are repeats."""
        chance, earlier = self._chance, [each for each in self._history.payments[-40:] if each.has_id]
        payments: list[Payment] = []
        for _ in range(chance.choice([4, 10, 32]) if name in self._fleet.programs else 0):
            if chance.random() < 0.25 and earlier:
                payments.append(chance.choice(earlier[-chance.choice([2, 40]) :]))
                continue
            payments.append(payment := self.new_payment(name, is_poison=chance.random() < self._poison_share / 2))
            payment.cents = SHAKY_CENTS if chance.random() < shaky_share else payment.cents
            payment.has_id = chance.random() < 0.85
            earlier += [payment] * payment.has_id
        await asyncio.gather(*(self.pay(name, payment) for payment in payments))

    def new_payment(self, name: str, *, is_poison: bool = False, is_plain: bool = False, account: str = "") -> Payment:
        """A careless program uses a new kind or field as soon as it has one. UUIDv7s are safe to retry at any age."""
        chance, traits = self._chance, () if is_plain else self._fleet.programs[name].TRAITS
        now_ms = asyncio.get_running_loop().clock.time_ns() // 10**6  # type: ignore[attr-defined]  # The simulator's.
        payment = Payment(
            id=str(UUID(int=now_ms << 80 | 7 << 76 | 2 << 62 | chance.getrandbits(62))),
            kind="Refund" if "kind" in traits and chance.random() < 0.4 else "Pay",
            account=account or chance.choice("abc"),
            cents=POISON_CENTS if is_poison else 1 if is_plain else chance.choice([-40, -7, 3, 10, 21]),
            note="gift" if "field" in traits and chance.random() < 0.4 else "",
        )
        self._history.payments.append(payment)
        return payment

    async def pay(self, name: str, payment: Payment) -> bool:
        """Try once on this node, if its release can express the payment. Returns whether a receipt came."""
        program = self._fleet.programs.get(name)
        needs = {trait for trait, is_used in (("kind", payment.kind == "Refund"), ("field", payment.note)) if is_used}
        if not self._fleet.is_up(name) or program is None or not needs.issubset(program.TRAITS):
            return False
        command = getattr(program, payment.kind)(
            payment.id, payment.account, payment.cents, *[payment.note][: bool(payment.note)]
        )
        payment.open_tries += 1
        try:
            node = self._fleet.nodes[name]
            applied = await node.propose(command, id=payment.id if payment.has_id else None, timeout_s=TIMEOUT_S)
        except Exception as error:  # A node that stops fails its calls with the program's own exception.
            if is_dropped := isinstance(error, FencepostError) and DROPPED in error.message:
                payment.refusals.append(DROPPED)
            if isinstance(error, ResultLost):
                payment.has_lost_result = True
            elif isinstance(error, FencepostError) and error.outcome is not Outcome.UNKNOWN:
                payment.open_tries -= 1
                if NOT_REPLAYED in error.message:
                    payment.refusals.append(NOT_REPLAYED)
                elif error.code in CHANGED_NOTHING:
                    payment.answers.append(error.code)
                    payment.details |= set() if is_dropped else {error.message}
                elif "skip_entries" in error.message:  # The code is that of a refusal, but the id keeps this answer.
                    payment.answers.append(SKIPPED)
                elif error.outcome is Outcome.REFUSED:
                    payment.refusals.append(error.code)
            return False
        payment.answers.append((applied.result.position, applied.result.balance))
        payment.details.add(getattr(applied.result, "stamp", ""))
        self._acknowledged = max(self._acknowledged, applied.result.position)
        return True

    async def read(self, name: str) -> bool:
        fleet, acknowledged = self._fleet, self._acknowledged
        if not fleet.is_up(name):
            return False
        try:
            is_altered, seen = await fleet.read(name, lambda db: (fleet.is_edited(name), glance(db)), TIMEOUT_S)
        except FencepostError, KeyError:  # The second is what has stopped the node.
            return False
        if not is_altered:
            self._history.reads.append(Read(name, acknowledged, *seen))
        return True

    async def require_service(self, *, everywhere: bool = False) -> None:
        """A majority of the nodes, or all, must each take a payment and answer a read."""
        fleet, loop, served = self._fleet, asyncio.get_running_loop(), set[str]()
        deadline = loop.time() + WITHIN_S

        async def probe(name: str) -> None:
            if await self.read(name) and await self.pay(name, self.new_payment(name, is_plain=True)):
                served.add(name)

        while not (served.issuperset(fleet.names) if everywhere else fleet.is_majority(served)):
            if loop.time() > deadline:
                raise Violation(f"only {sorted(served)} serve after {WITHIN_S} s")
            await asyncio.gather(asyncio.sleep(TICK_S), *(probe(name) for name in fleet.names if name not in served))
