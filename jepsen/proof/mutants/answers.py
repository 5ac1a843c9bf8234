"""Bugs that make the cluster repeat an effect or give a false answer, or that let a client crash the cluster.

Each bug shows only after an operator's request, a restore or an unusual client request.
"""

from ....api.proposals import envelope
from ....client.uncertainty import after_unknown
from ....machines.hosts.memory.state import EmbeddedMachine
from ....machines.proposals import ProposalService
from ....outbox.dispatch import policy
from ....outbox.dispatch.choosing.queue import DispatchQueue
from ....outbox.service.submissions import ClientService
from ....outbox.state import uncertainty
from ....outbox.state.uncertainty import IncarnationStart
from .mutant import mutants_of

_mutant = mutants_of("answers")

_LIST_FOR_ORDERED_SET = (
    'type("List", (deque,), {"__setitem__": lambda self, item, _: self.append(item), '
    '"popitem": lambda self, last: (self.popleft(), None)})()'
)


MUTANTS = (
    _mutant(
        "a redriven command is queued twice",
        DispatchQueue.__init__,
        "_ready: OrderedDict[CommandRecord | str, None] = OrderedDict()",
        f"_ready: OrderedDict[CommandRecord | str, None] = {_LIST_FOR_ORDERED_SET}",
    ),
    _mutant(
        "a restored naked command is executed again",
        uncertainty.incarnation_start,
        "if incarnation == FIRST_INCARNATION:",
        "if True:",
    ),
    _mutant(
        "a restored command that misses its deadline is called dead",
        IncarnationStart.inherited,
        "command.state not in _MARKABLE",
        "command.state not in _MARKABLE or command.deadline_ns",
    ),
    _mutant(
        "a restored keyed command is sent past its horizon",
        policy.began_ns,
        "command.has_had(Cause.UNRECORDED, after=start)",
        "False",
    ),
    _mutant(
        "a cancel relies on the most recent activations",
        uncertainty.may_have_been_applied,
        "fenced = state.fenced_terms.get(command.resource, 0) >= last_term",
        "fenced = any(each.activation.resource == command.resource and each.activation.guarantee == 'fenced' "
        "for each in state.activations)",
    ),
    _mutant(
        "a lagging node answers that a command is dead",
        ClientService.submit,
        " and record.state is not _DEAD",
        "",
    ),
    _mutant("a refusal hides an earlier unknown outcome", after_unknown, "unknown is None", "True"),
    _mutant(
        "subscribers get repeated and refused proposals",
        EmbeddedMachine.was_applied,
        "(tracked := self._was_tracked_as_applied(index))",
        "(tracked := True)",
    ),
    _mutant("proposals are not checked before the log", ProposalService._acceptable, "body = check(body)", "pass"),
    _mutant(
        "a proposal of an unknown format in the log stops the node",
        envelope.decode_envelope,
        "if data[:4] != _HEAD:",
        "if data[:4] != _HEAD:\n        assert data[:3] != _HEAD[:3]",
    ),
)
