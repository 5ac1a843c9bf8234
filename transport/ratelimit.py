"""Rate limiting for log lines that remote connections can trigger."""

import time
from typing import Any

from ..base.logs import get_logger

_INTERVAL_S = 10.0


class RateLimitedLog:
    """Logs each event at most once per interval, with the number of suppressed repeats, to protect the disk."""

    def __init__(self, log: Any) -> None:
        self._log = log if log is not None else get_logger("fencepost.transport")
        self._last_s: dict[str, float] = {}
        self._kept_back: dict[str, int] = {}

    def warning(self, event: str, **fields: object) -> None:
        now_s = time.monotonic()
        last_s = self._last_s.get(event)
        if last_s is not None and now_s - last_s < _INTERVAL_S:
            self._kept_back[event] = self._kept_back.get(event, 0) + 1
            return
        self._last_s[event] = now_s
        self._log.warning(event, kept_back=self._kept_back.pop(event, 0), **fields)
