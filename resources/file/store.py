"""The folder of a file resource, changed by one rename at a time, which only the newest leader can make.

Rename is unconditional, and a frozen leader would hold a lock indefinitely. So each leader renames its changes
into place from a folder named after its token, its *epoch*. A new leader creates its epoch and removes all lower
ones, so a deposed leader's rename fails.
"""

import contextlib
import errno
import io
import json
import os
import secrets
from collections.abc import Callable, Iterator
from typing import NamedTuple
from urllib.parse import quote, unquote

from ...base.errors import FenceError, Outcome, ResourceUnavailable
from ...base.forks import withhold
from ...base.private_files import modes_within
from ...base.token import FencingToken
from ..common.errors import unavailable
from ..common.ledger.records import StoredFence, check_fence
from .calls import Calls
from .effect import STATE_FOLDER, Plan, open_parent
from .state import Extension, Move, State

REFUSALS_BYTES_MAX = 1 << 20
TRIES_MAX = 8


class Epoch(NamedTuple):
    """The parsed name of an epoch: the staging folder, named after a token, from which one leader commits."""

    token: FencingToken
    cluster: str
    holder: str

    @property
    def rank(self) -> str:
        """A string by which staging folders sort in the order of their fencing tokens."""
        return f"{self.token.incarnation:020d}-{self.token.term:020d}"

    @property
    def name(self) -> str:
        words = (f"{self.token.incarnation:020d}", f"{self.token.term:020d}", self.cluster, self.holder)
        return "~".join(quote(word, safe="").replace("~", "%7E") for word in words)

    @staticmethod
    def of(name: str) -> Epoch | None:
        """Parse the name of a leader's staging folder. Returns None for any other name."""
        words = [unquote(word) for word in name.split("~")]
        if len(words) != 4 or not (words[0].isdecimal() and words[1].isdecimal()):
            return None
        return Epoch(FencingToken(int(words[0]), int(words[1])), words[2], words[3])


class Revoked(Exception):
    """This leader's staging folder (its epoch) was removed, by a newer leader or by hand."""


class FileStore:
    """Reads and changes the resource's folder. It blocks and is not thread-safe. The ledger holds ``kept`` commands."""

    def __init__(self, resource: str, root: str, cluster: str, kept: int, calls: Calls) -> None:
        self._resource = resource
        self._root = root
        self._cluster = cluster
        self._kept = kept
        self._calls = calls
        self._base = os.path.join(root, STATE_FOLDER, quote(resource, safe=""))
        self._entered: Epoch | None = None
        self._completed = ""
        """The id of the latest commit whose files are known to be in place and synced."""

    def _at(self, *parts: str) -> str:
        return os.path.join(self._base, *parts)

    def open(self) -> None:
        """Create missing folders durably. Raises OSError."""
        missing = []
        for folder in (self._at("epochs"), self._at("staged"), self._at("trash")):
            while not os.path.isdir(folder):
                if folder not in missing:
                    missing.append(folder)
                folder = os.path.dirname(folder)
        for folder in sorted(missing, key=len):
            with contextlib.suppress(FileExistsError):
                self._calls.mkdir(folder)
            self._calls.sync_folder(os.path.realpath(os.path.dirname(folder)))  # The root may be a symbolic link.

    def load(self) -> State:
        try:
            data = self._calls.read(self._at("state"))
        except FileNotFoundError:
            data = None
        return State(self._resource, self._kept, data)

    def is_completed(self, state: State) -> bool:
        """Whether everything that ``state`` commits is known to be in place and durable."""
        return state.revision == self._completed

    # -- one step ------------------------------------------------------------------------------------

    def change[T](self, token: FencingToken, holder: str, decide: Callable[[State, Plan], T], owner: str = "") -> T:
        """Let ``decide`` change the state and plan effects, and commit both if the ledger has changed.

        ``owner`` names another cluster whose ledger is being taken over. That cluster's staging folders are removed,
        whatever their tokens. Raises what ``decide`` raises, :class:`FenceError`, :class:`ResourceUnavailable` and
        OSError.
        """
        epoch = Epoch(token, self._cluster, holder)
        for _ in range(TRIES_MAX):
            try:
                fresh = self._enter(epoch, owner)
                with self._locked(epoch):
                    return self._change(epoch, decide, fresh)
            except Revoked:
                self._entered = None
        raise unavailable(
            self._resource,
            f"{self._at('epochs', epoch.name)} keeps disappearing",
            "find the program that deletes from that folder",
        )

    def _change[T](self, epoch: Epoch, decide: Callable[[State, Plan], T], fresh: bool) -> T:
        state = self.load()
        if state.revision != self._completed:
            self._complete(state)
        if fresh:
            self._clean_up(epoch, state)
        plan = Plan(self._calls, self._root, os.stat(self._root).st_dev, state.lines)
        answer = decide(state, plan)
        if state.ledger.changed:
            self._commit(epoch, state, plan)
            self._complete(state)
        else:
            self._check_not_revoked(epoch)
        return answer

    def _check_not_revoked(self, epoch: Epoch) -> None:
        """Raise :class:`Revoked` if a successor has taken over.

        A batch that commits nothing has no rename that could fail. Without this check, a deposed leader could fail a
        command because of files that its successor wrote.
        """
        try:
            self._calls.names(self._at("epochs", epoch.name))
        except FileNotFoundError as error:
            raise Revoked from error

    def _commit(self, epoch: Epoch, state: State, plan: Plan) -> None:
        revision = secrets.token_hex(16)
        state.lines = plan.lines
        state.extensions = [Extension(path, *planned) for path, planned in plan.appends.items()]
        state.moves = [Move(path, f"{epoch.rank}-{revision}-{place}") for place, path in enumerate(plan.writes)]
        if state.moves:
            mode, _ = modes_within(self._root)
            for move in state.moves:
                self._calls.write(self._at("staged", move.staged), plan.writes[move.path], mode)
            self._calls.sync_folder(self._at("staged"))
        ready = self._at("epochs", epoch.name, "state")
        try:
            self._calls.write(ready, state.encode(revision))
            # The commit point for the fence, the records and the planned writes.
            self._calls.rename(ready, self._at("state"))
        except FileNotFoundError as error:
            raise Revoked from error

    def _complete(self, state: State) -> None:
        """Put committed files in place. Safe to repeat, even for a deposed leader: a staged file moves only once,
        and every writer puts the same bytes at an offset."""
        try:
            # First make the rename of the state file durable. The leader that renamed it may have crashed before
            # syncing.
            self._calls.sync_folder(self._base)
            for move in state.moves:
                with self._parent(move.path) as (folder, name):
                    # If the staged file is missing, it was already moved. Its destination folder may still need a sync.
                    with contextlib.suppress(FileNotFoundError):
                        self._calls.rename(self._at("staged", move.staged), name, folder)
                    self._calls.sync(folder)
            mode, _ = modes_within(self._root)
            for extension in state.extensions:
                with self._parent(extension.path) as (folder, name):
                    self._calls.write_at(name, extension.offset, extension.data, folder, mode)
                    self._calls.sync(folder)
        except OSError as error:
            raise ResourceUnavailable(
                f"resource {self._resource!r}: committed files cannot be put in place under {self._root}: {error}",
                next_step="free disk space or remove the obstacle; it then resumes automatically",
                outcome=Outcome.UNKNOWN,
            ) from error
        self._completed = state.revision

    @contextlib.contextmanager
    def _parent(self, path: str) -> Iterator[tuple[int, str]]:
        found = open_parent(self._calls, self._root, path, create=True)
        if found is None:
            raise AssertionError("a folder that was to be made is missing")
        try:
            yield found
        finally:
            os.close(found[0])

    # -- epochs --------------------------------------------------------------------------------------

    def _enter(self, mine: Epoch, owner: str) -> bool:
        """Create this leader's staging folder and remove those of lower tokens. Returns False if already done.

        The folder is created before the other folders are listed. So if two leaders race, at least one sees the other,
        and the leader with the lower token gives up.
        """
        if self._entered == mine:
            return False
        self._check(mine, self.load().ledger.fence, owner)
        path = self._at("epochs", mine.name)
        with contextlib.suppress(FileExistsError):
            self._calls.mkdir(path)
        self._calls.sync_folder(self._at("epochs"))
        lower: list[str] = []
        for name in self._calls.names(self._at("epochs")):
            other = Epoch.of(name)
            if other is None or other == mine:
                continue
            try:
                rises = self._check(mine, StoredFence(self._resource, other.cluster, other.token, other.holder), owner)
            except FenceError:
                self._remove(mine.name)
                raise
            if rises:
                lower.append(name)
        for name in lower:
            self._remove(name)
        # Finish other leaders' interrupted removals before reading the state.
        for name in self._calls.names(self._at("trash")):
            self._empty_and_remove(self._at("trash", name))
        self._entered = mine
        return True

    def _check(self, mine: Epoch, stored: StoredFence | None, owner: str) -> bool:
        if stored is not None and stored.cluster == owner:
            return True
        return check_fence(self._resource, stored, self._cluster, mine.token, mine.holder)

    def _remove(self, name: str) -> None:
        """Remove a leader's staging folder. Afterwards that leader can neither stage files nor commit."""
        trashed = self._at("trash", secrets.token_hex(8))
        with contextlib.suppress(FileNotFoundError):
            self._calls.rename(self._at("epochs", name), trashed)
            self._empty_and_remove(trashed)

    def _empty_and_remove(self, trashed: str) -> None:
        # A system call that has already resolved the folder can still create or move a file in it,
        # so empty it repeatedly until rmdir succeeds.
        while True:
            try:
                for name in self._calls.names(trashed):
                    with contextlib.suppress(FileNotFoundError):
                        self._calls.unlink(os.path.join(trashed, name))
                self._calls.rmdir(trashed)
                return
            except FileNotFoundError:
                return
            except OSError as error:
                if error.errno not in (errno.ENOTEMPTY, errno.EEXIST):
                    raise

    @contextlib.contextmanager
    def _locked(self, epoch: Epoch) -> Iterator[None]:
        """Lock the staging folder against a second process with the same token. Other leaders never take this lock."""
        try:
            descriptor = self._calls.lock(self._at("epochs", epoch.name, "lock"))
        except FileNotFoundError as error:
            raise Revoked from error
        except BlockingIOError as error:
            raise unavailable(
                self._resource,
                f"another process is using token {epoch.token} of {epoch.holder}",
                "end the other process of this node",
            ) from error
        with io.FileIO(descriptor) as lock:
            withhold(lock)
            yield

    def _clean_up(self, epoch: Epoch, state: State) -> None:
        """Delete files that deposed leaders staged and never committed.

        Only files staged under lower tokens are deleted, because this leader may have been frozen while a newer leader
        staged files.
        """
        wanted = {move.staged for move in state.moves}
        for name in self._calls.names(self._at("staged")):
            if name < epoch.rank and name not in wanted:
                with contextlib.suppress(FileNotFoundError):
                    self._calls.unlink(self._at("staged", name))

    # -- refusals ------------------------------------------------------------------------------------

    def note_refusal(self, row: list[object]) -> None:
        """Append a refusal to a file of its own, because a refused leader must not write the state. Never raises."""
        path = self._at("refusals")
        with contextlib.suppress(OSError):
            if os.path.exists(path) and os.stat(path).st_size > REFUSALS_BYTES_MAX:
                self._calls.rename(path, path + ".before")
            self._calls.append(path, json.dumps([row[-1], *row[:-1]]).encode() + b"\n")  # The time comes first.

    def forget_refusals(self) -> None:
        for name in ("refusals", "refusals.before"):
            with contextlib.suppress(FileNotFoundError):
                self._calls.unlink(self._at(name))
