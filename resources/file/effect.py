"""Plans the writes of a file resource and keeps them inside its folder."""

import contextlib
import errno
import os
import stat
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Any

from ...base.field_kinds import FieldKinds
from ...base.private_files import modes_within
from ...base.settings import setting
from ...outbox.resource import Attempt
from ..common.errors import unusable
from ..common.shared_settings import STEPS
from ..common.templates.escaping import Document, file_name
from ..common.templates.template import NotBindable, Template, Values, field_kinds
from .calls import Calls

STATE_FOLDER = ".fencepost"
PART_BYTES_MAX = 200
PATH_BYTES_MAX = 1000

OPERATIONS = ("write", "append")


@dataclass(frozen=True, slots=True)
class FileEffect:
    """Steps that are applied atomically. ``write`` creates or replaces a file. ``append`` adds a line to a file that no
    other program writes."""

    steps: Sequence[Sequence[str]] = setting(
        "steps",
        STEPS,
        'files to write or extend, applied atomically: ["write", path, content] or ["append", path, line]; {names} are '
        "fields of the payload, and without a content it is the payload",
    )


class Step:
    """One write or append of a file effect. Raises :class:`ConfigurationError` if its definition can never work."""

    def __init__(self, resource: str, effect: str, words: Sequence[str]) -> None:
        shown = " ".join(words)
        try:
            if len(words) not in (2, 3) or words[0] not in OPERATIONS:
                raise ValueError(f"it is not one of {', '.join(OPERATIONS)} with a path and a content: {shown!r}")
            self.appends = words[0] == "append"
            self._path = Template(words[1], file_name)
            self._content = Document(words[2] if len(words) == 3 else "{payload}", os.path.splitext(words[1])[1])
            if words[1].startswith("/") or ".." in words[1].split("/"):
                raise ValueError(f"{words[1]!r} leads out of the folder")
        except ValueError as error:
            raise unusable(resource, effect, "steps are", error) from error

    def field_kinds(self) -> FieldKinds:
        return field_kinds(self._path, self._content)

    def bind(self, values: Values) -> tuple[str, bytes]:
        """Fill in the step's path and content from the payload. Raises :class:`NotBindable`."""
        path = checked_path(self._path.fill(values))
        content = self._content.bytes(values)
        if self.appends:
            if b"\n" in content:
                raise NotBindable("an append must be one line, and this has several")
            content += b"\n"
        return path, content


def checked_path(path: str) -> str:
    """Return ``path`` if it is lexically inside the folder. Raises :class:`NotBindable`."""
    parts = path.split("/")
    if not all(parts) or "." in parts or ".." in parts or "\0" in path or STATE_FOLDER in parts:
        raise NotBindable(f"{path!r} is not a path inside the folder")
    if len(path.encode()) > PATH_BYTES_MAX or any(len(part.encode()) > PART_BYTES_MAX for part in parts):
        raise NotBindable(f"{path[:60]!r}… is too long: {PART_BYTES_MAX} bytes a name, {PATH_BYTES_MAX} in all")
    return path


def open_parent(calls: Calls, root: str, path: str, *, create: bool) -> tuple[int, str] | None:
    """Open the parent folder of ``path``. Returns its descriptor and the file name, or None if it is missing.

    Symbolic links are not followed, so nothing outside ``root`` is opened. Raises OSError.
    """
    *folders, name = path.split("/")
    descriptor = os.open(root, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        for folder in folders:
            try:
                below = calls.open_folder(folder, descriptor)
            except FileNotFoundError:
                if not create:
                    _check_writable(".", descriptor)
                    os.close(descriptor)
                    return None
                with contextlib.suppress(FileExistsError):
                    calls.mkdir(folder, descriptor, modes_within(root)[1])
                # Sync even if another process created the subfolder, since that process may not have synced.
                calls.sync(descriptor)
                below = calls.open_folder(folder, descriptor)
            os.close(descriptor)
            descriptor = below
    except BaseException:
        os.close(descriptor)
        raise
    return descriptor, name


def _check_writable(name: str, at: int) -> None:
    """Check that a file is writable. After the commit, an unwritable file would block the whole resource."""
    if not os.access(name, os.W_OK, dir_fd=at, effective_ids=True):
        raise PermissionError(errno.EACCES, os.strerror(errno.EACCES))


class Deferred(Exception):
    """The command must wait because of a problem with the folder, not with the command."""


@dataclass(slots=True)
class Plan:
    """The writes of one batch. No file changes before the commit."""

    calls: Calls
    root: str
    device: int
    lines: dict[str, int]
    """The length of each appended file, including planned appends."""
    writes: dict[str, bytes] = field(default_factory=dict)
    appends: dict[str, tuple[int, bytes]] = field(default_factory=dict)
    """The offset and data for each path."""
    folders: set[str] = field(default_factory=set)

    def add(self, steps: Sequence[Step], attempt: Attempt) -> list[dict[str, Any]]:
        """Plan all steps of one attempt, and return their results.

        Raises :class:`NotBindable` or :class:`Deferred`, in which case none of the steps is planned.
        """
        values = Values(attempt)
        ahead = Plan(self.calls, self.root, self.device, dict(self.lines), dict(self.writes), dict(self.appends))
        ahead.folders = set(self.folders)
        results = [ahead._add(step.appends, *step.bind(values)) for step in steps]
        self.lines, self.writes, self.appends, self.folders = ahead.lines, ahead.writes, ahead.appends, ahead.folders
        return results

    def _add(self, appends: bool, path: str, content: bytes) -> dict[str, Any]:
        parts = path.split("/")
        above = {"/".join(parts[:depth]) for depth in range(1, len(parts))}
        if path in self.folders or any(folder in self.writes or folder in self.appends for folder in above):
            raise NotBindable(f"{path!r} is a file for one command of the batch and a folder for another")
        size = self._size_of(path)
        if not appends:
            if path in self.lines:
                raise NotBindable(f"{path!r} is appended to, and cannot be replaced as a whole")
            self.writes[path] = content
            self.folders |= above
            return {"path": path, "bytes": len(content)}
        if path in self.writes or (path not in self.lines and size is not None):
            raise NotBindable(f"{path!r} exists and was not created by appending")
        offset, before = self.appends.get(path, (self.lines.get(path, 0), b""))
        if (size or 0) != offset:
            raise Deferred(f"{path!r} holds {size or 0} bytes and should hold {offset}: another program writes to it")
        self.appends[path] = (offset, before + content)
        self.lines[path] = offset + len(before) + len(content)
        self.folders |= above
        return {"path": path, "offset": offset + len(before)}

    def _size_of(self, path: str) -> int | None:
        """The file's current size, or None if it is missing. Raises :class:`NotBindable` for an unusable path."""
        try:
            found = open_parent(self.calls, self.root, path, create=False)
            if found is None:
                return None
            descriptor, name = found
            try:
                if os.fstat(descriptor).st_dev != self.device:
                    raise NotBindable(f"{path!r} is on another file system")
                extends = path in self.lines and os.access(name, os.F_OK, dir_fd=descriptor)
                _check_writable(name if extends else ".", descriptor)
                there = os.stat(name, dir_fd=descriptor, follow_symlinks=False)
            finally:
                os.close(descriptor)
        except FileNotFoundError:
            return None
        except PermissionError as error:
            raise Deferred(f"{path!r} cannot be written: {error.strerror}") from error
        except OSError as error:
            if error.errno not in (errno.ELOOP, errno.ENOTDIR, errno.ENAMETOOLONG):
                raise
            raise NotBindable(f"{path!r} cannot be a file here: {error.strerror}") from error
        if not stat.S_ISREG(there.st_mode):
            raise NotBindable(f"{path!r} is a folder, a link or a device")
        return there.st_size
