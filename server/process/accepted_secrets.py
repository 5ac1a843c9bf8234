"""The secrets that a worker accepts."""

from __future__ import annotations

import os
import time
from pathlib import Path

from ...base.errors import ConfigurationError
from ...base.logs import get_logger
from ...resources.common.secret_files import SecretFile, read_secret
from ...resources.service.protocol import parse_secrets

VARIABLE = "FENCEPOST_WORKER_SECRET"
FILE_VARIABLE = "FENCEPOST_WORKER_SECRET_FILE"
REREAD_S = 1.0
HOW_TO_SET = f"set {VARIABLE} or {FILE_VARIABLE}; `openssl rand -hex 32` makes a secret"

_LOG = get_logger("fencepost.worker")


class WorkerSecrets:
    """The accepted secrets, from the arguments or else the environment. A secret file is reread while running."""

    def __init__(self, secret: str | None = None, file: Path | str | None = None) -> None:
        """Raises :class:`ConfigurationError`."""
        if secret is None and file is None:
            secret, file = os.environ.get(VARIABLE), os.environ.get(FILE_VARIABLE)
        if secret and file:
            raise ConfigurationError("the worker has both a secret and a secret file", next_step="remove one of them")
        self._file = SecretFile(Path(file).absolute()) if file else None
        self._read_at = time.monotonic()
        self._error = ""
        try:
            text = read_secret({}, self._file) if self._file else secret
            self._secrets = parse_secrets(text or "") if secret or file else ()
        except ValueError as error:
            raise ConfigurationError(f"the worker's secret is unusable: {error}", next_step=HOW_TO_SET) from None

    def current(self) -> tuple[str, ...]:
        """The accepted secrets, if any. If the secret file has become unusable, its previous secrets stay valid."""
        if self._file is not None and time.monotonic() - self._read_at >= REREAD_S:
            self._read_at = time.monotonic()
            try:
                self._secrets, self._error = parse_secrets(read_secret({}, self._file)), ""
            except ValueError as error:
                if self._error != str(error):
                    self._error = str(error)
                    _LOG.warning("secret_file_unusable", path=str(self._file), error=self._error)
        return self._secrets
