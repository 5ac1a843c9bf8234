"""A document with conditional replacement applies each operation once, under every sequence of faults."""

import itertools
import json
from collections.abc import Callable

import pytest

from fencepost.base.errors import Outcome, ResourceUnavailable, StaleLeader
from fencepost.resources.common.ledger.compare_and_set import TRIES_MAX, AnswerLost, CompareAndSet, Conflict, Versioned

MISHAPS = ("none", "lost", "lost and done", "lost, done and overwritten", "lost and done late", "overtaken", "unread")


class Store:
    """A fake store with one document. Each successive write to the document meets the next fault of a given list."""

    def __init__(self, mishaps: tuple[str, ...] = ()) -> None:
        self.data: bytes | None = None
        self.version = 0
        self.mishaps = list(mishaps)
        self.late: list[tuple[bytes, str]] = []
        self.unread = 0
        self.reads = 0

    def put(self, data: bytes, before: str) -> None:
        if before != (str(self.version) if self.data is not None else ""):
            raise Conflict
        self.data, self.version = data, self.version + 1

    def other(self) -> None:
        """A valid write by another node."""
        state = json.loads(self.data or b"[]")
        self.put(json.dumps([*state, f"other{self.version}"]).encode(), str(self.version) if self.data else "")

    async def read(self) -> Versioned:
        self.reads += 1
        if self.unread:
            self.unread -= 1
            raise ResourceUnavailable("cannot be read", outcome=Outcome.RETRY)
        found = Versioned(self.data, str(self.version) if self.data is not None else "")
        for data, before in self.late:
            try:
                self.put(data, before)
            except Conflict:
                continue
        self.late.clear()
        return found

    async def replace(self, data: bytes, before: str) -> str:
        mishap = self.mishaps.pop(0) if self.mishaps else "none"
        if mishap == "overtaken":
            self.other()
        if mishap == "lost and done late":
            # The write is still in flight when the document is read again.
            self.late.append((data, before))
            raise AnswerLost(mishap)
        if mishap != "lost":
            self.put(data, before)
        if mishap == "lost, done and overwritten":
            self.other()
        if mishap == "unread":
            self.unread = 1
        if mishap.startswith("lost") or mishap == "unread":
            raise AnswerLost(mishap)
        return str(self.version)


async def _at_once(_: int) -> None:
    pass


def apply(word: str) -> Callable[[bytes | None], tuple[bytes | None, str]]:
    """Return a function that adds ``word`` to the document, or reports a replay if the word is already there."""

    def decide(data: bytes | None) -> tuple[bytes | None, str]:
        state = json.loads(data or b"[]")
        return (None, "replayed") if word in state else (json.dumps([*state, word]).encode(), "applied")

    return decide


async def tell(document: CompareAndSet, word: str) -> str | Outcome:
    try:
        return await document.change(apply(word), "it")
    except ResourceUnavailable as error:
        return error.outcome


@pytest.mark.parametrize("length", [1, 2, 3, 4])
async def test_each_operation_is_applied_once_under_every_sequence_of_faults(length: int) -> None:
    for mishaps in itertools.product(MISHAPS, repeat=length):
        store = Store(mishaps)
        document = CompareAndSet(store, _at_once)
        for word in ("a", "b"):
            for _ in range(length + 1):
                told = await tell(document, word)
                if told in ("applied", "replayed"):
                    break
                # After a lost write and a failed read, the outcome is unknown whatever the read's error says.
                assert told is Outcome.UNKNOWN
            else:
                raise AssertionError(f"{word} never came through {mishaps}")
        done = [word for word in json.loads(store.data or b"[]") if not word.startswith("other")]
        assert done == ["a", "b"], mishaps


async def test_without_faults_one_read_serves_many_writes() -> None:
    store = Store()
    document = CompareAndSet(store, _at_once)
    for word in "abc":
        assert await document.change(apply(word), "it") == "applied"
    assert store.reads == 1


async def test_an_answer_that_needs_no_write_is_checked_against_a_fresh_read() -> None:
    """The cached state may be out of date, so it is never the only basis of an answer."""
    store = Store()
    document = CompareAndSet(store, _at_once)
    await document.change(apply("a"), "it")
    store.other()
    seen: list[bytes | None] = []

    def look(data: bytes | None) -> tuple[None, None]:
        seen.append(data)
        return None, None

    await document.change(look, "it")
    assert seen[-1] == store.data


async def test_a_refusal_is_based_on_the_current_document() -> None:
    store = Store()
    document = CompareAndSet(store, _at_once)
    await document.change(apply("a"), "it")
    store.other()

    def refuse(data: bytes | None) -> tuple[None, None]:
        raise StaleLeader(str(data))

    with pytest.raises(StaleLeader, match="other1"):
        await document.change(refuse, "it")


async def test_retries_end_eventually_and_report_what_is_known() -> None:
    for mishap, outcome in (("overtaken", Outcome.RETRY), ("lost", Outcome.UNKNOWN)):
        store = Store((mishap,) * TRIES_MAX)
        store.other()
        with pytest.raises(ResourceUnavailable) as error:
            await CompareAndSet(store, _at_once).change(apply("a"), "it")
        assert error.value.outcome is outcome
