"""Bugs in leases and scopes: in the state machine, the leader, the holder and the guard."""

from ....client.lease import Lease
from ....client.session import Session
from ....leases.service.keeper import LeaseKeeper
from ....leases.service.quorum import Quorum
from ....leases.state import machine
from ....leases.state.machine import CoordinationMachine
from ....sources.guards.tokens import check_scope
from .mutant import mutants_of

_mutant = mutants_of("scopes")


MUTANTS = (
    _mutant("a scope's token is the term", machine._holding, "{entry.index}", "{entry.term}"),
    _mutant(
        "a scope's token ignores a restore",
        LeaseKeeper.__init__,
        "self.loop = loop",
        "self.loop, incarnation = loop, 1",
    ),
    _mutant("the last in line gets the scope", CoordinationMachine._remove, "iter(queue)", "reversed(queue)"),
    _mutant(
        "a resignation does not wait for the holder",
        CoordinationMachine.apply,
        "return Changed(resigned=lease)",
        "return self._remove(lease, change, entry)",
    ),
    _mutant(
        "a delayed checkpoint replaces a newer one",
        CoordinationMachine.apply,
        "change.sequence > lease.checkpoint_sequence",
        "True",
    ),
    _mutant(
        "a new leader gives leases half their time",
        LeaseKeeper._take_over,
        "(lease, now)",
        "(lease, now - lease.ttl_ms * MILLISECOND // 2)",
    ),
    _mutant("inherited leases never expire", LeaseKeeper._take_over, "(lease, now)", "(lease, 1 << 60)"),
    _mutant(
        "a lease is renewed after its expiry was proposed",
        LeaseKeeper.renew,
        "self._deadlines.get(key)",
        "self._deadlines.get(key) or now",
    ),
    _mutant(
        "a renewal is confirmed without a majority",
        Quorum.confirm,
        "self._reads.read(confirmed, reply)",
        "reply(confirmed(), None)",
    ),
    _mutant(
        "a holder counts from the reply",
        Session._keep_alive,
        "(leases, reply, sent_ns)",
        "(leases, reply, self.now_ns())",
    ),
    _mutant(
        "a holder relies on being told of its loss",
        Lease.state,
        "if not self.lost and now_ns >= self.deadline_ns:",
        "if not self.lost:\n        return LeaseState.HELD\n    if False:",
    ),
    _mutant("a guard compares only incarnations", check_scope, "int(row[2])", "0"),
)
