"""Membership."""

from msgspec import UNSET, Struct, UnsetType

from ..base.principal import READ
from ..raft.core.configuration import Configuration
from ..raft.reports import Consistency
from .method import Query, QueryReply, Timed, change, method


class Membership(Struct):
    """A configuration. While it is `joint`, `voters` and `outgoing` each need a majority."""

    voters: list[str]
    outgoing: list[str]
    learners: list[str]
    learners_next: list[str]
    retired: list[str]
    addresses: dict[str, str]
    joint: bool
    quorum: int

    @classmethod
    def of(cls, given: Configuration) -> Membership:
        """Convert the Raft core's configuration to its form in the API."""
        nodes = given.voters, given.outgoing, given.learners, given.learners_next, given.retired
        voters, outgoing, learners, learners_next, retired = map(list, nodes)
        addresses = dict(given.addresses)
        return cls(voters, outgoing, learners, learners_next, retired, addresses, given.is_joint, given.quorum)


class Member(Struct):
    """`part` is voter, learner, incoming voter or outgoing voter. Only the leader knows the progress of others.

    `last_contact_s` covers only the leader's term. For a member that has not answered in it, `silent_s` says for how
    long at least it has been away, or is null if it is not known to have run.
    """

    node: str
    part: str
    leader: bool
    address: str
    connected: bool | None
    match_index: int | None
    behind: int | None
    last_contact_s: float | None
    silent_s: float | UnsetType | None = UNSET


class MemberList(QueryReply):
    """The members in the latest configuration, and whether that configuration is committed."""

    members: list[Member]
    incarnation: int
    configuration: Membership
    configuration_index: int
    committed: bool


@method("member.list", READ, Consistency.LINEARIZABLE, while_cut_off=True)
class ListMembers(Query[MemberList]):
    """List the members."""


class MemberChange(Struct, kw_only=True, omit_defaults=True):
    """The configuration after a change, and the log entry that made the change. A dry run has no log entry."""

    node: str = ""
    index: int = 0
    term: int = 0
    dry_run: bool = False
    configuration: Membership


class MemberRequest(Timed[MemberChange], kw_only=True):
    dry_run: bool = False


@change("member.add", idempotent=False, while_halted=True)
class AddMember(MemberRequest):
    """Add a node at its peer address as a learner, and unless `learner` is set, promote it once it has caught up."""

    node: str
    address: str
    learner: bool = False


@change("member.promote", idempotent=False, while_halted=True)
class PromoteMember(MemberRequest):
    """Make a learner a voter."""

    node: str


@change("member.remove", idempotent=False, while_halted=True)
class RemoveMember(MemberRequest):
    """Remove a member. Its id cannot be used again."""

    node: str
