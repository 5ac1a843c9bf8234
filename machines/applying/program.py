"""What this program's state machine can do: its version, its commands, and what follows an exception."""

from collections.abc import Collection
from functools import cached_property
from typing import Any, NamedTuple

import msgspec

from ...api.proposals.codec import Codec
from ...api.proposals.envelope import ProposalRetention
from ...base.errors import ConfigurationError, MachineTooOld
from ...base.logs import get_logger
from ..engine import Engine
from ..protocols import takes_context
from .builds import build_of
from .features import Features

_LOG = get_logger("fencepost.embedding")

MACHINE_VERSION_MAX = 10_000
"""The highest version. It is low because ``migrate`` runs for every version on the way, which rules out dates."""


RULES_VERSION = 4
"""The version of our own rules about what ``apply`` may do, and what then happens. Raise it with any change of them.

A new version needs a new feature level, since a cluster that has admitted it cannot go back to the previous release.

An entry is applied under the rules that the log has admitted before it. They are 0 before feature level 7.
Version 2 changes ``SqliteMachine``: ``'now'`` is the entry's time, every insert has a ``lastrowid``, ``REGEXP`` exists,
and a table can be dropped before those that refer to it. Version 3 allows deferred foreign keys. It also gives each
migration of a machine on disk a batch of its own, in which a ``SqliteMachine`` turns foreign keys off.

Version 4 needs feature level 9. It keeps an id whose result is dropped, derives default ids from the proposal's id, and
gives a command a new id after the machine's own cancellation. A proposal may switch ``recursive_triggers`` and
``legacy_alter_table``. One that every node runs may also use transactions and harmless pragmas, and test ``rootpage``
for 0. The rows of a table that it creates are hashed without the table's name, and a library's own ``IntegrityError``
rejects it.
"""


class Policy(NamedTuple):
    """The arguments of ``Node`` that say how the program's mistakes are treated, and how long ids are kept."""

    on_error: str | None = None
    skip_entries: Collection[int] = ()
    hold_version: bool = False
    retention: ProposalRetention = ProposalRetention()


class Abilities(msgspec.Struct, frozen=True, omit_defaults=True):
    """What a handshake says about a program, beside its version. The field names are part of the format."""

    build: str
    features: tuple[int, ...]
    library: str
    rules: int
    votes: bool
    holds_version: bool
    on_leader: bool = False


def decode_abilities(data: bytes) -> Abilities | None:
    try:
        return msgspec.msgpack.decode(data, type=Abilities)
    except msgspec.DecodeError, UnicodeError:
        return None


class Program:
    def __init__(self, machine: Any, commands: Codec[Any], results: Codec[Any], policy: Policy) -> None:
        """Raises :class:`ConfigurationError` for an invalid ``machine_version`` or ``on_error``."""
        if policy.on_error not in (None, "abandon", "stop"):
            raise ConfigurationError(f"on_error is {policy.on_error!r}", next_step='pass "abandon" or "stop"')
        self._machine, self.results, self._policy = machine, results, policy
        self.retention = policy.retention
        engine = self.engine = machine if isinstance(machine, Engine) else None
        self.undoes = engine is not None
        """Whether a proposal that raises leaves the batch as it was."""
        self.compares, self.library, self.on_leader = (
            (False, "", False) if engine is None else (engine._compares, engine._library, engine._on_leader)
        )
        self.is_ours = engine is not None and engine._is_ours
        if engine is not None and self.on_leader and policy.on_error == "stop" and not engine._by_default:
            raise ConfigurationError(
                'with apply_on="leader", the log records that apply has raised, so stopping would save nothing',
                next_step='leave out on_error="stop"',
            )
        self.on_leader &= policy.on_error != "stop"
        self.abandons = policy.on_error == "abandon" if policy.on_error else self.undoes
        self.votes = self.abandons or self.compares
        self._commands = commands
        self.version = declared_version(machine)

    @cached_property
    def build(self) -> str:
        return build_of(self._machine, self.results)

    @cached_property
    def features(self) -> Features:
        return Features(self._commands)

    def abilities(self) -> Abilities:
        wishes = self.votes, self._policy.hold_version, self.on_leader
        return Abilities(self.build, self.features.known, self.library, RULES_VERSION, *wishes)

    def require(self, version: int, holder: str) -> None:
        """Raise :class:`MachineTooOld` unless this program has ``version``, which was found in ``holder``."""
        if version > self.version:
            raise MachineTooOld(
                f"{holder} has version {version} of the state machine, and this program has version {self.version}",
                next_step=f"start this node with a program whose machine_version is at least {version}",
            )


def declared_version(machine: Any) -> int:
    name = type(machine).__name__
    if not takes_context(machine):
        # This form of ``apply`` predates versions, so the attribute may mean something else and is ignored.
        if hasattr(type(machine), "machine_version"):
            _LOG.warning("machine_version_ignored", machine=name, next_step="define apply(self, context, proposal)")
        return 1
    version = getattr(machine, "machine_version", 1)
    if not isinstance(version, int) or not 1 <= version <= MACHINE_VERSION_MAX:
        raise ConfigurationError(
            f"{name}.machine_version must be a whole number from 1 to {MACHINE_VERSION_MAX}, not {version!r}",
            next_step="begin with 1, and add 1 for each change",
        )
    return int(version)
