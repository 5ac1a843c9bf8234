"""Puts a single node in the states that the tests of membership start from."""

from fencepost.base.units import MILLISECOND
from fencepost.raft.core.configuration import (
    ChangeKind,
    Configuration,
    encode_configuration,
)
from fencepost.raft.core.entry import Entry, EntryKind
from fencepost.raft.core.events import Role
from fencepost.raft.core.messages import (
    AppendEntries,
)
from fencepost.raft.core.options import Options

from .single_node import THREE, SingleNode

VOTER, LEARNER, REMOVE = ChangeKind.ADD_VOTER, ChangeKind.ADD_LEARNER, ChangeKind.REMOVE
HEARTBEAT = 100 * MILLISECOND
FOUR = ("n1", "n2", "n3", "n4")


def configured(index: int, term: int, configuration: Configuration) -> Entry:
    return Entry(index, term, EntryKind.CONFIGURATION, 0, encode_configuration(configuration))


def leading(
    configuration: Configuration | None = None, *, committed: bool = True, options: Options | None = None
) -> SingleNode:
    """Return n1 as leader of term 2. Its no-op at index 1 is committed."""
    node = SingleNode(configuration=configuration or Configuration(THREE), term=1, options=options)
    node.become_leader()
    if committed:
        for peer in node.raft.voting_peers:
            node.acknowledge(peer, 1)
    node.take()
    return node


def sent(node: SingleNode, to: str) -> list[AppendEntries]:
    """Return the appends sent to ``to`` since the last call."""
    found = [send.message for send in node.visible if send.to == to and isinstance(send.message, AppendEntries)]
    node.visible = [send for send in node.visible if send.to != to]
    return found


def commit(node: SingleNode, *peers: str) -> None:
    """Make the whole log durable on this node and on ``peers``."""
    node.settle()
    for peer in peers:
        if node.raft.role is Role.LEADER:
            node.acknowledge(peer, node.raft.log.last_index)
