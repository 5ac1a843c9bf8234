"""Bugs in a resource's fence and deduplication."""

from ....resources.common.ledger import records as ledger
from ...sim.memory_resource import FakeResource
from .mutant import mutants_of

_mutant = mutants_of("resource")


MUTANTS = (
    _mutant("a lower token passes", ledger.check_fence, "if token < stored.token:", "if False:"),
    _mutant(
        "the fence does not rise",
        FakeResource._pass_fence,
        "store.fences[self.name] = StoredFence(self.name, self._cluster_id, token, holder)",
        "store.fences.setdefault(self.name, StoredFence(self.name, self._cluster_id, token, holder))",
    ),
    _mutant(
        "a resource does not deduplicate",
        FakeResource._apply,
        "if known is not None and self.guarantee is not Guarantee.NAKED:",
        "if False:",
    ),
    _mutant(
        "a batch continues a lane after a failure",
        FakeResource.execute,
        "if attempt.lane and attempt.lane in blocked:",
        "if False:",
    ),
    _mutant(
        "a resource forgets what it has accepted",
        FakeResource._apply,
        "store.first.setdefault((self.name, attempt.operation_id), accepted)",
        "pass",
    ),
)
