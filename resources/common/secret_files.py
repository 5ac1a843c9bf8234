"""Secrets from files. Wherever a setting ``NAME_env`` names an environment variable, ``NAME_file`` may name a file.

Both fill the same field, and :func:`read_secret` reads either. A node recreates a resource or source when one of its
files changes, so no kind has to know about files.
"""

import dataclasses
import stat
from collections.abc import Iterator, Mapping
from pathlib import Path

from ...base.values import decode_text

SECRET_BYTES_MAX = 64 << 10
SECRET_CHARACTERS_MIN = 16
POLL_S = 0.5
"""How often the files are read."""


class SecretFile(str):
    """The path of a secret's file, in a field that otherwise holds the name of a variable."""

    __slots__ = ()


def read_secret(environment: Mapping[str, str], place: str) -> str:
    """The value of a variable, or a file's stripped text. Raises ValueError, which never quotes the secret."""
    if not isinstance(place, SecretFile):
        if not environment.get(place):
            raise ValueError(f"the environment variable {place} is not set")
        return environment[place]
    try:
        status = Path(place).stat()
        if not stat.S_ISREG(status.st_mode):
            raise ValueError("it is not a regular file")  # A pipe could not be read again.
        if status.st_size > SECRET_BYTES_MAX:
            raise ValueError(f"it is larger than {SECRET_BYTES_MAX} bytes")
        secret = decode_text(Path(place).read_bytes()).strip()
    except (OSError, ValueError) as error:
        raise ValueError(f"cannot read the file {place}: {getattr(error, 'strerror', None) or error}") from None
    if not secret:
        raise ValueError(f"the file {place} is empty")
    return secret


def parse_secrets(text: str) -> tuple[str, ...]:
    """One secret, or several during a rotation, separated by commas or white space. Raises ValueError."""
    secrets = tuple(text.replace(",", " ").split())
    if not secrets or min(map(len, secrets)) < SECRET_CHARACTERS_MIN:
        raise ValueError(f"a secret needs at least {SECRET_CHARACTERS_MIN} characters, without spaces or commas")
    return secrets


def secret_files(value: object) -> Iterator[SecretFile]:
    """The files that settings refer to, at any depth."""
    if isinstance(value, SecretFile):
        yield value
    elif dataclasses.is_dataclass(value):
        yield from secret_files([getattr(value, field.name, None) for field in dataclasses.fields(value)])
    elif isinstance(value, Mapping | tuple | list):
        for each in value.values() if isinstance(value, Mapping) else value:
            yield from secret_files(each)


def file_contents(settings: object) -> tuple[str, ...]:
    """What the secret files of these settings hold now, for comparison. An unusable file counts as empty."""
    contents = []
    for file in secret_files(settings):
        try:
            contents.append(read_secret({}, file))
        except ValueError:
            contents.append("")
    return tuple(contents)
