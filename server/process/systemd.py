"""Readiness and watchdog notifications for systemd, as specified in sd_notify(3)."""

import asyncio
import os
import socket
from collections.abc import MutableMapping

from ...base.logs import get_logger

_LOG = get_logger("fencepost")


class Notifier:
    """Sends notifications to systemd, if systemd started the process.

    It removes systemd's environment variables, so that child processes do not inherit them.
    """

    def __init__(self, environment: MutableMapping[str, str]) -> None:
        address = environment.pop("NOTIFY_SOCKET", "")
        self._address = "\0" + address[1:] if address.startswith("@") else address
        timeout_us, pid = environment.pop("WATCHDOG_USEC", ""), environment.pop("WATCHDOG_PID", "")
        watched = timeout_us.isdecimal() and pid in ("", str(os.getpid()))
        self._interval_s = int(timeout_us) / 3e6 if watched else 0.0
        self._timer: asyncio.TimerHandle | None = None
        self._warned = False
        # Open the socket in advance, so that running out of file descriptors cannot stop the watchdog notifications.
        self._socket = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) if address else None

    def ready(self) -> None:
        """Report that the ports are open, and feed the watchdog for as long as the running loop makes progress.

        Neither depends on a quorum: restarting a node because others are down would only prolong the outage.
        """
        self._send(b"READY=1")
        if self._interval_s:
            self._feed()

    def stopping(self) -> None:
        self._send(b"STOPPING=1")

    def close(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
        if self._socket is not None:
            self._socket.close()

    def _feed(self) -> None:
        self._send(b"WATCHDOG=1")
        self._timer = asyncio.get_running_loop().call_later(self._interval_s, self._feed)

    def _send(self, message: bytes) -> None:
        if self._socket is None:
            return
        try:
            self._socket.sendto(message, socket.MSG_DONTWAIT, self._address)
        except OSError as error:
            if not self._warned:
                _LOG.warning("systemd_notify_failed", error=str(error))
            self._warned = True
