"""Calls a machine on disk as a node does: on a thread of its own, with views and chunks read on others."""

import shutil
import sqlite3
import tempfile
import threading
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from concurrent.futures import Future, wait
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from pathlib import Path
from queue import SimpleQueue
from typing import Any, Self

from ....api.proposals.envelope import decode_recorded
from ....base.errors import ConfigurationError
from ....machines.applying.applier import Orders, own_bytes
from ....machines.applying.program import RULES_VERSION
from ....machines.applying.trials import Trial, run_trial
from ....machines.hosts.disk.state import DiskApplier
from ....raft.core.options import Options
from ..factories import make_machine
from .flat import Flat, flatten
from .kills import Image, images_during, write_image
from .script import Script, StateMachineFaulty, digest_of

CALL_TIMEOUT_S = 30.0
"""After this time a call counts as blocked, for example by a lock that an open view holds."""
_BESIDE_MIGRATION = b"\xff\x00beside a migration"
"""A migration needs a batch of its own. This bookmark marks the extra commits around it, and the checks ignore it."""


class _Thread:
    """Runs calls one at a time. It is a daemon, so that a call that never returns cannot keep the process alive."""

    def __init__(self) -> None:
        self._jobs: SimpleQueue[tuple[Callable[[], Any], Future[Any]] | None] = SimpleQueue()
        self._is_blocked = False
        threading.Thread(target=self._main, name="fencepost-check", daemon=True).start()

    def _main(self) -> None:
        for work, answer in iter(self._jobs.get, None):
            try:
                answer.set_result(work())
            except BaseException as error:
                answer.set_exception(error)

    def call[T](self, what: str, work: Callable[[], T]) -> T:
        answer: Future[T] = Future()
        self._jobs.put((work, answer))
        if self._is_blocked or not wait([answer], CALL_TIMEOUT_S).done:
            self._is_blocked = True
            raise StateMachineFaulty(f"{what} has not returned after {CALL_TIMEOUT_S:g} s")
        try:
            return answer.result()
        except StateMachineFaulty, ConfigurationError:
            raise
        except Exception as error:
            raise StateMachineFaulty(f"{what} raised {error!r}") from error

    @contextmanager
    def ending_with(self, what: str, end: Callable[[], object]) -> Iterator[None]:
        """Call ``end`` after the block. Its failure does not hide an earlier one."""
        try:
            yield
        except BaseException:
            with suppress(StateMachineFaulty):
                self.call(what, end)
            raise
        self.call(what, end)

    def stop(self) -> None:
        self._jobs.put(None)


def bookmark_at(index: int) -> bytes:
    """Not text, and not in the order of the indexes."""
    return b"\xff\x00%d:%d" % (-index % 7, index)


class DiskRun:
    """One machine in a folder of its own, which begins as ``image``. Entering opens the machine."""

    def __init__(self, script: Script, root: Path, image: Image = ()) -> None:
        self._script = script
        self.folder = Path(tempfile.mkdtemp(dir=root))
        write_image(image, self.folder)
        self.position = self._committed = 0
        self.images: list[Image] | None = None
        """If a list, it collects what kills during ``commit`` and ``restore`` would leave."""

    def __enter__(self) -> Self:
        self._open()
        return self

    def __exit__(self, *exception: Any) -> None:
        self._opened.__exit__(*exception)
        shutil.rmtree(self.folder, ignore_errors=True)

    def _open(self) -> None:
        machine = self._machine = make_machine(self._script.make, self.folder / "state")
        commands, self._results = self._script.codecs(machine)
        self._adapter = DiskApplier(machine, commands, self._results)
        self._adapter.rejects = False  # The check looks at the cause of a rejection.
        with ExitStack() as stack:
            self._thread = _Thread()
            stack.callback(self._thread.stop)
            stored = self._thread.call("open()", lambda: list(map(own_bytes, machine.open())))
            self.bookmarks = [each for each in stored if each != _BESIDE_MIGRATION]
            stack.enter_context(self._thread.ending_with("close()", machine.close))
            self._opened = stack.pop_all()
        self._move_to(self._committed)

    def reopen(self) -> None:
        """Close the machine, and open its files with a new one."""
        self._opened.close()
        self._open()

    def _move_to(self, position: int) -> None:
        self.position = self._committed = position
        self._adapter.version, self._adapter.ids = self._script.version_at(position), self._script.ids_at(position)

    def step(self) -> Flat:
        if self._committed < self.position == self._script.batch_start(self.position + 1):
            self._write("commit()", partial(self._machine.commit, self.position, _BESIDE_MIGRATION, 1))
        self.position += 1
        if recorded := decode_recorded(self._script.entries[self.position - 1]):
            self._adapter.applied = recorded.base  # A node has this count from its snapshot and its log.
        self._adapter.orders = Orders(rules=RULES_VERSION, on_leader=recorded is not None)
        return self._thread.call("apply()", partial(self._script.apply, self.position, self._adapter, self._results))

    def record(self) -> bytes:
        """Run the next entry as a leader does, and roll it back. Returns the entry that the leader would append."""
        script, adapter, number = self._script, self._adapter, self.position + 1
        limit, orders = Options().entry_bytes_max, Orders(rules=RULES_VERSION, on_leader=True)
        trial = Trial([script.entries[number - 1]], number, 1, script.time_at(number), orders, limit, lambda: True)

        def refuse(reason: str) -> None:
            raise StateMachineFaulty(f"{script.name(number)} cannot be recorded, because {reason}")

        def run_twice() -> bytes:
            # Run the entry directly first, because a trial keeps only an error's text and not its cause. Running it
            # twice is allowed, since a leader may do that too.
            before, adapter.orders = (adapter.applied, adapter.version), Orders(rules=RULES_VERSION)
            with self._machine._recording(limit):
                script.apply(number, adapter, self._results)
            (adapter.applied, adapter.version), adapter.rejects = before, True
            if adapter.enqueued:
                adapter.ids = script.ids_at(number - 1)
            [entry] = run_trial(adapter, self._machine, trial._replace(on_too_large=refuse))
            adapter.rejects = False
            return entry

        return self._thread.call("apply()", run_twice)

    def advance(self, position: int, *, commit: bool = True) -> None:
        while self.position < position:
            self.step()
        if commit and position > self._committed:
            self.commit()

    def commit(self, *, index: int = 0, keep_from: int = 1) -> None:
        index = index or self.position
        self._write("commit()", partial(self._machine.commit, index, bookmark_at(index), keep_from))
        self._committed = self.position

    def restore(self, chunks: Iterable[bytes], position: int) -> None:
        self._write("restore()", partial(self._machine.restore, iter(chunks), position, bookmark_at(position)))
        self._move_to(position)

    def _write(self, what: str, work: Callable[[], object]) -> None:
        if self.images is None:
            self._thread.call(what, work)
        else:
            self.images += self._thread.call(what, partial(images_during, work, self.folder))

    def sync(self) -> None:
        self._thread.call("sync()", self._machine.sync)

    def state(self) -> Flat:
        """The committed state and its digest. Not for use during a batch."""
        with self.view() as read:
            state = read()
        return state | self._thread.call("state_digest()", partial(digest_of, self._machine, self._adapter))

    @contextmanager
    def view(self) -> Iterator[Callable[[], Flat]]:
        """Enter a view, and give a function that reads it."""
        reader, stack, select = _Thread(), ExitStack(), self._script.state or _contents
        try:
            with reader.ending_with("leaving view()", stack.close):
                view = reader.call("view()", lambda: stack.enter_context(self._machine.view()))
                yield lambda: reader.call("reading a view", lambda: flatten(_fetched(select(view)), "state"))
        finally:
            reader.stop()

    @contextmanager
    def snapshot(self) -> Iterator[Callable[[], list[bytes]]]:
        """Enter a snapshot, and give a function that reads its chunks."""
        self.sync()
        reader, stack = _Thread(), ExitStack()
        try:
            with self._thread.ending_with("leaving snapshot()", stack.close):
                chunks = self._thread.call("snapshot()", lambda: iter(stack.enter_context(self._machine.snapshot())))
                yield lambda: reader.call("reading a snapshot on another thread", lambda: list(map(own_bytes, chunks)))
        finally:
            reader.stop()


def _fetched(data: object) -> object:
    """Read a cursor to its end. Otherwise only its type would be compared."""
    return list(data) if isinstance(data, Iterable) and not isinstance(data, Collection) else data


def _contents(view: object) -> object:
    """All data of a view. An opaque one is refused, because it would compare equal whatever it holds."""
    if isinstance(view, sqlite3.Connection):
        schema = view.execute("SELECT name, type, sql FROM sqlite_master WHERE tbl_name NOT GLOB '_fencepost_*'")
        contents: dict[str, object] = {}
        for name, kind, sql in schema.fetchall():
            quoted = name.replace('"', '""')
            rows = view.execute(f'SELECT * FROM "{quoted}"') if kind == "table" else ()
            contents[name] = {"sql": sql, "rows": [tuple(row) for row in rows]}
        return contents
    if isinstance(view, Mapping | list | tuple | set | frozenset | str | bytes | int | float):
        return view
    raise ConfigurationError(
        f"the check cannot read a view of type {type(view).__name__}",
        next_step="pass state=, a function of a view that returns all its data except the bookmarks",
    )
