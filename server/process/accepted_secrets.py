"""The secrets that a worker or a proxy accepts from its callers."""

import time

from ...base.logs import get_logger
from ...resources.common.secret_files import SecretFile, parse_secrets, read_secret

REREAD_S = 1.0
MAKE_A_SECRET = "`openssl rand -hex 32` makes a secret"


class AcceptedSecrets:
    """No secret, one, or several during a rotation. A secret file is reread while running."""

    def __init__(self, owner: str, given: str) -> None:
        """``given`` is the secrets' text, or a :class:`SecretFile`. Raises ValueError."""
        self._log = get_logger(f"fencepost.{owner}")
        self._file = given if isinstance(given, SecretFile) else None
        self._read_at = time.monotonic()
        self._error = ""
        self._secrets = parse_secrets(read_secret({}, given) if self._file else given) if given else ()

    def current(self) -> tuple[str, ...]:
        """The accepted secrets, if any. If the secret file has become unusable, its previous secrets stay valid."""
        if self._file is not None and time.monotonic() - self._read_at >= REREAD_S:
            self._read_at = time.monotonic()
            try:
                self._secrets, self._error = parse_secrets(read_secret({}, self._file)), ""
            except ValueError as error:
                if self._error != str(error):
                    self._error = str(error)
                    self._log.warning("secret_file_unusable", path=str(self._file), error=self._error)
        return self._secrets
