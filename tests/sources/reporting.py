"""A simulated shop, by default with keep_rows, in which every ending has a chain of follow-ups."""

import itertools
import json

from fencepost.outbox.state.follow_ups import follow_ups_of
from fencepost.outbox.state.on_end import OnEnd
from fencepost.resources.common.outcomes import doubt, failed

from .recovering import SimShop

CHAIN = {(name, "credit"): OnEnd("db", "relay") for name in ("cards", "mail")} | {
    ("db", "relay"): OnEnd("db", "report")
}


class Shop(SimShop):
    """Each ending at ``cards`` and ``mail`` is relayed, and each ending of that follow-up is reported."""

    def __init__(self, *, keep_rows=True, **options):
        super().__init__(keep_rows=keep_rows, **options)
        self.on_end, self.calls, self.refusing, numbers = dict(CHAIN), [], set(), itertools.count(1)
        self.told, self.doubting = {}, set()
        for resource in self.resources.values():
            apply = resource.inner._apply
            resource.inner._apply = lambda *arguments, apply=apply: self._apply(apply, *arguments)
            for effect in resource.inner._effects:
                resource.inner._effects[effect] = lambda _: b"%d" % next(numbers)

    def _apply(self, apply, *arguments):
        attempt = next(each for each in arguments if hasattr(each, "payload"))
        told = json.loads(attempt.payload)
        self.calls.append((attempt.effect, told["state"], told["result"]) if told else attempt.operation_id)
        if told:
            self.told.setdefault(attempt.operation_id, (attempt.effect, told["state"]))
        if not self.doubting.isdisjoint((attempt.effect, attempt.operation_id)):
            return doubt("no answer")
        is_refused = not self.refusing.isdisjoint((attempt.effect, attempt.operation_id))
        return failed("refused") if is_refused else apply(*arguments)

    def restore(self, saved):
        incarnation = self.incarnation + 1
        self.put_log(saved)
        self.recover(incarnation)
        self.calls.clear()

    def follow_ups(self, name):
        machine = self.node("n1").machine
        return [each for _, each in follow_ups_of(machine, machine.commands[name])]

    def states(self, effect):
        return [each.state for each in self.node("n1").machine.commands.values() if each.effect == effect]
