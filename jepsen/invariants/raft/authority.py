"""A leader that has not heard from a quorum for an election timeout stops sending heartbeats (thesis section 6.2).

The time of the last contact with a peer is the time at which the leader sent the newest message that the peer has
answered in this term.
"""

from ....raft.core.messages import AppendEntries, InstallSnapshot, Message
from ....raft.core.quorum import quorum_value
from ..observed import Leadership, ObservedNode
from ..property import Property

_ALWAYS = 1 << 62


class Authority(Property):
    """Checks each heartbeat against the leader's last contact with a quorum. The module ``watch`` keeps
    ``node.contacts`` up to date, and ``node.renews_until`` is derived from those times.
    """

    name = "authority"

    def elected(self, node: ObservedNode, leadership: Leadership) -> None:
        # Winning the election counts as contact with every peer.
        node.contacts = dict.fromkeys(node.raft.progress, node.raft.now)
        node.renews_until = 0

    def said(self, node: ObservedNode, to: str, message: Message) -> None:
        if not isinstance(message, AppendEntries | InstallSnapshot):
            return
        raft = node.raft
        if not raft.options.check_quorum or message.term != raft.current_term:
            return
        contacts = node.contacts
        for member in node.configuration.members:
            contacts.setdefault(member, raft.now)  # Treat a new member as if it had just answered the leader.
        contacts[node.name] = _ALWAYS
        contact = quorum_value(node.configuration, contacts)
        node.renews_until = contact + raft.options.election_timeout
        if message.sent_at >= node.renews_until:
            raise self.broken(
                f"{node}, leader of term {message.term}, sends {type(message).__name__} to {to} at {message.sent_at} "
                f"by its clock, and a quorum of {node.configuration.voters} last responded at {contact}"
            )
