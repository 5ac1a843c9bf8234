"""``resource.pause`` and ``resource.resume``. A pause is replicated, so it survives failovers and restarts."""

from collections.abc import Callable
from dataclasses import dataclass

from ...base.errors import NotFound
from ...base.replies import Reply
from ...outbox.state.codec import check_note
from ...outbox.status import Paused
from ...raft.node.apply.cluster import ClusterMachine, SetPause, encode_change
from ..method import serves
from ..resources import PauseRequest, PauseResource, ResumeResource
from .levels import FeatureLevels


@dataclass
class PauseCalls:
    cluster: ClusterMachine
    levels: FeatureLevels
    require_leader: Callable[[], None]
    has_resource: Callable[[str], bool]
    report: Callable[[str, bool], Paused]
    """Builds the reply from the resource's name and whether the applied pause or resume entry changed anything."""

    @serves(PauseResource, ResumeResource)
    def set_pause(self, request: PauseRequest, reply: Reply[Paused]) -> None:
        self.require_leader()
        check_note(request.note)
        name = request.name
        if not self.has_resource(name) and name not in self.cluster.pauses:
            raise NotFound(f"the leader has no resource {name!r}", next_step="fencepost resource list")
        entry = encode_change(SetPause(name, isinstance(request, PauseResource), request.by, request.note))
        self.levels.propose(entry, request.limit_s, reply, lambda changed: self.report(name, changed))
