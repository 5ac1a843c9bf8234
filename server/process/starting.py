"""Waiting, at the start of a server, for what may be right a moment later.

The process that is being replaced may still hold the directory and the ports, and an agent may not have written a
secret or a certificate yet. A new node's directory may still await ``node init``. So the start waits for a while. If a
secret is still missing after that, the process exits with code 1, after which a supervisor starts it again. A port or a
certificate gives that code only if the user has asked for a wait, because scripts rely on their usual codes.
A start that is told not to wait reports all of them as the errors of configuration that they then are.
"""

import asyncio
import errno
import inspect
import socket
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Any, overload

from ...base.errors import ConfigurationError, DirectoryEmpty, FencepostError, TlsFailed
from ...base.logs import get_logger
from ...resources.common.secret_files import file_contents, read_secret, secret_files

RETRY_S = 0.1
START_WAIT_S = 10.0
"""The default wait. It is well below gunicorn's 30 seconds, so that a failing start is not killed first."""

_LOG = get_logger("fencepost")


class Patience:
    """Repeats a step of the start for ``within_s``, or until ``stop`` is set, and then raises the step's own error."""

    def __init__(self, within_s: float | None = 0.0, stop: asyncio.Event | None = None) -> None:
        self._within_s = START_WAIT_S if within_s is None else within_s
        self._requested = within_s is not None
        self.stop = stop or asyncio.Event()

    @overload
    async def retry[T](self, step: Callable[[], Awaitable[T]], *, secrets_of: object = None) -> T: ...

    @overload
    async def retry[T](self, step: Callable[[], T], *, secrets_of: object = None) -> T: ...

    async def retry(self, step: Callable[[], Any], *, secrets_of: object = None) -> Any:
        """Return the result of ``step``. It must leave nothing behind when it fails for a cause that may pass.

        ``secrets_of`` are the settings whose secret files the step reads. These are awaited before the step, because
        a node reads them only after it has loaded its log.
        """
        with suppress(_SecretMissing):  # Go on without the secret, because the step reports that in its own words.
            await self._repeat(lambda: _check_secrets(secrets_of))
        try:
            return await self._repeat(step)
        except (ConfigurationError, TlsFailed) as error:
            if self._within_s and ((self._requested and _is_unavailable(error)) or "" in file_contents(secrets_of)):
                error.exit_code = 1
            raise

    async def _repeat(self, step: Callable[[], Any]) -> Any:
        loop = asyncio.get_running_loop()
        deadline, logged = loop.time() + self._within_s, ""
        while True:
            try:
                result = step()
                return await result if inspect.isawaitable(result) else result
            except FencepostError as error:
                if not _may_pass(error) or self.stop.is_set() or loop.time() >= deadline:
                    raise
                if logged != error.message:
                    logged = error.message
                    _LOG.warning("start_delayed", reason=logged, up_to_s=self._within_s, next_step=error.next_step)
            await asyncio.sleep(RETRY_S)


class _SecretMissing(ConfigurationError):
    """A secret's file is missing or empty."""


def _check_secrets(settings: object) -> None:
    for file in secret_files(settings):
        try:
            read_secret({}, file)
        except ValueError as error:
            raise _SecretMissing(str(error), next_step=f"write the secret to {file}") from None


def _is_unavailable(error: FencepostError) -> bool:
    """Whether an address is taken or not on this machine yet, or a certificate's file is missing."""
    cause = error.__cause__
    if isinstance(error, TlsFailed):
        return isinstance(cause, FileNotFoundError)
    taken_or_absent = isinstance(cause, OSError) and cause.errno in (errno.EADDRINUSE, errno.EADDRNOTAVAIL)
    return taken_or_absent or isinstance(cause, socket.gaierror)


def _may_pass(error: FencepostError) -> bool:
    # Every TLS error is retried, because a certificate and its key do not match while they are being replaced.
    locked = isinstance(error.__cause__, BlockingIOError)
    return locked or isinstance(error, TlsFailed | DirectoryEmpty | _SecretMissing) or _is_unavailable(error)
