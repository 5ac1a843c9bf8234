"""Knows whether the cluster is held, and says so to the dispatcher and the health check.

The log's origin says that the cluster began with a hold. The release is a record in the log, and is valid only for the
incarnation that wrote it. Each node also notes the release in its ``identity`` file. A restarted node then knows of it
before it has applied the log, and older versions of fencepost accept the directory again.
"""

from typing import Any

from ...base.errors import WrongState
from ...base.holds import HELD, how_to_release
from ...base.logs import get_logger
from ...outbox.dispatch.permits import Permits
from ...outbox.resource import Resource
from ...outbox.status import Cause, Finding, Severity
from ...raft.core.entry import Entry, Snapshot
from ...raft.node.apply.cluster import ClusterMachine
from ...raft.node.observers import LoopObserver
from ...sources.agreement.events import RELEASE_KEY
from ...storage.directory.identity import DataDirectory
from ..drill.permits import Drill

_LOG = get_logger("fencepost")
_EXPLAINED = f"{HELD} after a restore or recovery, and executes nothing"
_CAUSES_OF_ITS_OWN = ("disagreement", "undefined")
"""The causes of failing findings that are still reported during a hold, because the hold does not explain them."""


class Hold(Permits, LoopObserver):
    """Permits nothing while the cluster is held. Otherwise it leaves the answer to ``drill``."""

    def __init__(self, directory: DataDirectory, cluster: ClusterMachine, drill: Drill) -> None:
        self._directory = directory
        self._cluster = cluster
        self._drill = drill
        self._follow()

    @property
    def hold(self) -> Cause | None:
        return Cause(HELD, how_to_release()) if self._directory.identity.is_held else None

    async def admit(self, name: str, resource: Resource) -> None:
        if hold := self.hold:
            raise WrongState(hold.message, next_step=hold.remedy)
        await self._drill.admit(name, resource)

    def withholds(self, name: str) -> bool:
        return self._drill.withholds(name)

    def applied(self, entries: list[Entry], results: list[Any]) -> None:
        self._follow()

    def restored(self, snapshot: Snapshot) -> None:
        self._follow()

    def _follow(self) -> None:
        if not self._directory.identity.is_held:
            return
        record = self._cluster.counterparts.get(RELEASE_KEY)
        if record and record.incarnation == self._directory.incarnation:
            self._directory.record_release()
            _LOG.info("cluster_released")

    def amend(self, found: list[Finding]) -> list[Finding]:
        """During a hold, add one finding with the remedy, and replace the findings that the hold itself causes."""
        if not self.hold:
            return self._drill.amend(found)
        own = Finding("cluster", self._directory.cluster_id, Severity.FAILING, "held", _EXPLAINED, how_to_release())
        parts = [Finding(*part, Severity.FAILING, "held", HELD, echo=True) for part in self._drill.parts()]
        return [own, *parts, *filter(_is_independent, found)]


def _is_independent(finding: Finding) -> bool:
    if finding.subject in ("resource", "source") and finding.severity in (Severity.FAILING, Severity.DEGRADED):
        return finding.cause in _CAUSES_OF_ITS_OWN
    return True
