"""The method with which a client learns how to encode its proposals."""

from msgspec import Struct

from ...base.principal import SUBMIT
from ...base.replies import Int64
from ..method import Request, method


class ProposalRules(Struct):
    """`ids`, `result_bytes` and `seconds` are the leader's `ProposalRetention`, which a proposal with an id carries.

    `custom_commands` and `custom_results` say that the machine has a codec other than msgpack.
    """

    has_machine: bool
    ids: Int64 = 0
    result_bytes: Int64 = 0
    seconds: Int64 = 0
    custom_commands: bool = False
    custom_results: bool = False
    commit_index: Int64 = 0
    feature_level: int = 1


@method("machine.proposal_rules", SUBMIT)
class GetProposalRules(Request[ProposalRules]):
    """Show what a client must know to encode a proposal as the leader does."""
