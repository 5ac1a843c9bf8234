"""Who is in the cluster, and how one configuration follows from another (Raft thesis chapter 4).

A change of one voter goes from a configuration to the next directly: their majorities overlap
(section 4.1). Anything larger goes through a *joint* configuration, in which every decision needs a
majority of the old voters and one of the new (section 4.3). Learners receive the log and are counted
in no quorum (section 4.2.1).

This module only computes configurations. ``membership`` decides when a change is allowed.
"""

from collections.abc import Iterable, Mapping, Sequence
from enum import IntEnum
from typing import NamedTuple

from ...base.errors import UnknownEntry


class ConfigurationInvalid(ValueError):
    """A change that cannot be made to this configuration. The text says why."""


class ChangeKind(IntEnum):
    ADD_VOTER = 0
    """Add a new voter, or promote a learner."""
    ADD_LEARNER = 1
    """Add a new learner, or demote a voter."""
    REMOVE = 2
    """Remove the node and retire its id, which can never be used again."""
    UPDATE = 3
    """Change only the node's address."""


class Change(NamedTuple):
    """One step of a membership change. ``address`` is the node's peer address; empty leaves it unchanged."""

    kind: ChangeKind
    node_id: str
    address: str = ""


class Configuration(NamedTuple):
    """The members of the cluster by node id, each part sorted."""

    voters: tuple[str, ...]
    """In a joint configuration, the new voters."""
    outgoing: tuple[str, ...] = ()
    """The old voters while the configuration is joint, else empty."""
    learners: tuple[str, ...] = ()
    learners_next: tuple[str, ...] = ()
    """Old voters that become learners when the joint configuration is left."""
    auto_leave: bool = False
    """The leader leaves the joint configuration automatically."""
    retired: tuple[str, ...] = ()
    """Ids that were removed. A removed node may not know it yet; its id is never used again."""
    addresses: tuple[tuple[str, str], ...] = ()
    """(node id, peer address) pairs set by membership changes. Other addresses come from the configuration file."""

    @property
    def quorum(self) -> int:
        """How many of ``voters`` make a majority."""
        return len(self.voters) // 2 + 1

    @property
    def is_joint(self) -> bool:
        return bool(self.outgoing)

    @property
    def members(self) -> tuple[str, ...]:
        """All nodes that receive the log, sorted."""
        return _sorted({*self.voters, *self.outgoing, *self.learners, *self.learners_next})

    def is_voter(self, node_id: str) -> bool:
        """Whether the node votes in the new or the old configuration."""
        return node_id in self.voters or node_id in self.outgoing

    def address(self, node_id: str) -> str:
        """The node's peer address according to this configuration, or the empty string."""
        return dict(self.addresses).get(node_id, "")


def _sorted(ids: Iterable[str]) -> tuple[str, ...]:
    return tuple(sorted(ids))


def check_configuration(configuration: Configuration) -> None:
    """Raises :class:`ConfigurationInvalid` if the configuration's fields contradict each other."""
    voters, outgoing = set(configuration.voters), set(configuration.outgoing)
    learners, learners_next = set(configuration.learners), set(configuration.learners_next)
    for word in (*configuration.members, *configuration.retired, *dict(configuration.addresses).values()):
        if not word or " " in word or not word.isprintable():
            raise ConfigurationInvalid(f"{word!r} is not a valid node id or address: use one printable word")
    if not voters:
        raise ConfigurationInvalid("there would be no voter left")
    if learners & (voters | outgoing):
        raise ConfigurationInvalid(f"{_sorted(learners & (voters | outgoing))} are both learners and voters")
    if not learners_next <= outgoing or learners_next & voters:
        raise ConfigurationInvalid(f"{_sorted(learners_next)} become learners later, but are not outgoing voters")
    if not outgoing and configuration.auto_leave:
        raise ConfigurationInvalid("only a joint configuration is left")


def _apply(configuration: Configuration, changes: Sequence[Change]) -> Configuration:
    """Apply the changes in order to the incoming configuration."""
    voters, outgoing = set(configuration.voters), set(configuration.outgoing)
    learners, learners_next = set(configuration.learners), set(configuration.learners_next)
    addresses = dict(configuration.addresses)
    for kind, node_id, address in changes:
        if kind is ChangeKind.ADD_VOTER:
            voters.add(node_id)
            learners.discard(node_id)
            learners_next.discard(node_id)
        elif kind is ChangeKind.ADD_LEARNER:
            voters.discard(node_id)
            if node_id in outgoing:
                # The node is still an outgoing voter, and cannot be a learner at the same time.
                learners_next.add(node_id)
            else:
                learners.add(node_id)
        elif kind is ChangeKind.REMOVE:
            voters.discard(node_id)
            learners.discard(node_id)
            learners_next.discard(node_id)
        elif address and node_id not in voters | outgoing | learners:
            raise ConfigurationInvalid(f"{node_id} is not a member")
        if address and kind is not ChangeKind.REMOVE:
            addresses[node_id] = address
    stay = voters | learners | learners_next
    made = Configuration(
        _sorted(voters),
        configuration.outgoing,
        _sorted(learners),
        _sorted(learners_next),
        configuration.auto_leave,
        # Retire the ids that were members before the changes and are not afterwards. Intermediate steps do not matter.
        _sorted({*configuration.retired, *(set(configuration.members) - stay)}),
        _addresses_of_members(addresses, stay | outgoing),
    )
    check_configuration(made)
    return made


def _addresses_of_members(addresses: Mapping[str, str], members: Iterable[str]) -> tuple[tuple[str, str], ...]:
    """The addresses of ``members`` only. A voter that is being removed keeps its address while it is still a member."""
    return tuple((node_id, addresses[node_id]) for node_id in sorted(members) if node_id in addresses)


def change_simply(configuration: Configuration, changes: Sequence[Change]) -> Configuration:
    """The configuration after changes that alter at most one voter (section 4.1)."""
    if configuration.is_joint:
        raise ConfigurationInvalid("the configuration is joint: leave it first")
    made = _apply(configuration, changes)
    if len(set(configuration.voters) ^ set(made.voters)) > 1:
        raise ConfigurationInvalid("more than one voter changes: that needs a joint configuration")
    return made


def enter_joint(configuration: Configuration, changes: Sequence[Change], *, auto_leave: bool) -> Configuration:
    """The joint configuration of the present voters and those after ``changes`` (section 4.3)."""
    if configuration.is_joint:
        raise ConfigurationInvalid("the configuration is joint already")
    if not configuration.voters:
        raise ConfigurationInvalid("without voters there is nothing to join")
    return _apply(configuration._replace(outgoing=configuration.voters, auto_leave=auto_leave), changes)


def leave_joint(configuration: Configuration) -> Configuration:
    """The configuration that follows a joint one: only the new voters remain."""
    if not configuration.is_joint:
        raise ConfigurationInvalid("there is no joint configuration to leave")
    learners = _sorted({*configuration.learners, *configuration.learners_next})
    made = configuration._replace(
        outgoing=(),
        learners=learners,
        learners_next=(),
        auto_leave=False,
        addresses=_addresses_of_members(dict(configuration.addresses), {*configuration.voters, *learners}),
    )
    check_configuration(made)
    return made


# -- encoding in log entries --------------------------------------------------------------------------

_PARTS = ("voters", "outgoing", "learners", "learners_next", "retired")


def encode_configuration(configuration: Configuration) -> bytes:
    """One line per non-empty field, such as ``voters n1 n2 n3``. Node ids contain no spaces."""
    lines = [" ".join((part, *getattr(configuration, part))) for part in _PARTS if getattr(configuration, part)]
    if configuration.auto_leave:
        lines.append("auto_leave")
    lines += [f"address {node_id} {address}" for node_id, address in configuration.addresses]
    return "\n".join(lines).encode()


def decode_configuration(data: bytes) -> Configuration:
    """Raises :class:`~.errors.UnknownEntry` unless :func:`encode_configuration` could have produced ``data``, because
    skipping an unknown field would lose it."""
    parts: dict[str, tuple[str, ...]] = {}
    addresses: list[tuple[str, str]] = []
    auto_leave = False
    try:
        for line in data.decode().split("\n"):
            name, *rest = line.split(" ")
            if name in _PARTS and rest and name not in parts:
                parts[name] = tuple(rest)
            elif name == "auto_leave" and not rest:
                auto_leave = True
            elif name == "address" and len(rest) == 2:
                addresses.append((rest[0], rest[1]))
            else:
                raise ConfigurationInvalid(f"{line!r} is not part of a configuration")
        made = Configuration(
            parts.get("voters", ()),
            parts.get("outgoing", ()),
            parts.get("learners", ()),
            parts.get("learners_next", ()),
            auto_leave,
            parts.get("retired", ()),
            tuple(addresses),
        )
        check_configuration(made)
        in_order = all(getattr(made, part) == _sorted(set(getattr(made, part))) for part in _PARTS)
        if not in_order or addresses != sorted(dict(addresses).items()) or encode_configuration(made) != data:
            raise ConfigurationInvalid("its parts are not in order")
    except ValueError as error:
        raise UnknownEntry(f"a configuration in the log that this version cannot read: {error}") from error
    return made
