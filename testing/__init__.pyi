from ..sources.enqueue import enqueued as enqueued, enqueued_async as enqueued_async
from .contracts.report import (
    CellReport as CellReport,
    ContractViolated as ContractViolated,
    Report as Report,
    Verdict as Verdict,
)
from .contracts.run import effect_contract as effect_contract
from .contracts.world import ClaimedEffect as ClaimedEffect, NotShown as NotShown, World as World
from .embedded.checking.script import StateMachineFaulty as StateMachineFaulty
from .embedded.cluster import Cluster as Cluster
from .embedded.contexts import effect_context as effect_context
from .embedded.draining import Stuck as Stuck
from .embedded.machine_check import check_state_machine as check_state_machine
from .embedded.outbox_runner import OutboxRunner as OutboxRunner
from .embedded.simulator import simulate as simulate
