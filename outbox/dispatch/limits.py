"""Reports how close a resource is to its limits on unfinished commands. ``outbox.service.admission`` enforces them."""

from ...base.logs import get_logger
from ..state.backlog import Backlog
from ..state.backlog_limits import LIMITS_IN_ALL, Limits
from ..state.state import OutboxState
from ..status import WARNING_SHARE, BacklogStatus

_LOG = get_logger("fencepost.effects")

CLEARED_SHARE = 0.5
"""A backlog warning is cleared only when the backlog falls below this share of its limit, so that it does not flap."""


def backlog_status(state: OutboxState, name: str, limits: Limits) -> BacklogStatus:
    backlog = state.backlogs.get(name) or Backlog()
    commands, later = len(state.pending.get(name, ())), backlog.scheduled + backlog.behind
    used = max(
        _share(commands - later, backlog.scheduled, backlog.behind, limits.commands),
        _share(backlog.payload_bytes, backlog.scheduled_bytes, backlog.behind_bytes, limits.payload_bytes),
    )
    return BacklogStatus(
        commands=commands - later,
        payload_bytes=backlog.payload_bytes,
        scheduled=later,
        scheduled_bytes=backlog.scheduled_bytes + backlog.behind_bytes,
        max_commands=limits.commands,
        max_bytes=limits.payload_bytes,
        used=used,
        warning=used >= WARNING_SHARE,
    )


def _share(due: int, scheduled: int, behind: int, limit: int) -> float:
    return max(due, scheduled, behind, (due + scheduled + behind) / LIMITS_IN_ALL) / limit


class BacklogWatch:
    """Logs once when a backlog nears its limit, and once when it has shrunk."""

    def __init__(self, name: str, state: OutboxState, limits: Limits) -> None:
        self._name = name
        self._state = state
        self._limits = limits
        self._warned = False

    def check(self) -> None:
        status = backlog_status(self._state, self._name, self._limits)
        if status.warning and not self._warned:
            self._warned = True
            _LOG.warning(
                "backlog_near_limit",
                resource=self._name,
                percent=int(status.used * 100),
                commands=status.commands,
                scheduled=status.scheduled,
                bytes=status.payload_bytes + status.scheduled_bytes,
                next_step="find out why its commands wait, or raise max_pending or max_pending_size",
            )
        elif self._warned and status.used < CLEARED_SHARE:
            self._warned = False
            _LOG.info("backlog_shrunk", resource=self._name, percent=int(status.used * 100))
