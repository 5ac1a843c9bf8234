"""What a file resource writes, and the paths that it refuses to write to."""

import json
import os
import tempfile
from collections.abc import AsyncIterator, Callable
from pathlib import Path
from typing import Any

import pytest
import pytest_asyncio

from fencepost.base.errors import ConfigurationError, ResourceUnavailable
from fencepost.outbox.resource import AttemptOutcome, AttemptStatus
from fencepost.resources.file.adapter import FileResource
from fencepost.resources.file.effect import FileEffect

from ..adapters import make_adapter
from ..closing import closing
from ..file_subjects import FileSubject
from ..subjects import attempt, attempt_of, token

FAILED = AttemptStatus.FAILED
SUCCEEDED = AttemptStatus.SUCCEEDED

Run = Callable[..., Any]


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    path = tmp_path / "files"
    path.mkdir()
    return path


@pytest_asyncio.fixture
async def run(folder: Path) -> AsyncIterator[Run]:
    """Yields a function that defines an effect from the given steps and executes one attempt of the effect."""
    opened: list[FileResource] = []
    index = 0

    async def one(steps: list[list[str]], payload: Any, **options: Any) -> AttemptOutcome:
        nonlocal index
        index += 1
        resource = make_adapter(FileResource, "files", path=folder, effects={"put": FileEffect(steps)}, **options)
        opened.append(resource)
        await resource.open()
        each = attempt_of(payload, f"op{index}", index, effect="put")
        (outcome,) = await resource.execute(token(1), "n1", [each])
        return outcome

    yield one
    for resource in opened:
        await resource.close()


@pytest.mark.parametrize(("given", "of_files"), [(0o700, 0o600), (0o750, 0o640)])
async def test_files_are_open_to_the_same_users_as_their_directory(folder: Path, run: Run, given, of_files) -> None:
    folder.chmod(given)
    before = os.umask(0)
    try:
        await run([["write", "a/b"], ["append", "journal", "line"]], b"1")
    finally:
        os.umask(before)
    modes = [(folder / name).stat().st_mode & 0o777 for name in ("a", "a/b", "journal", ".fencepost")]
    assert modes == [given, of_files, of_files, 0o700]


async def test_a_payload_becomes_a_file_byte_for_byte(folder: Path, run: Run) -> None:
    outcome = await run([["write", "a/b/c"]], b"\x00\xff\n")
    assert (outcome.status, (folder / "a/b/c").read_bytes()) == (SUCCEEDED, b"\x00\xff\n")
    assert json.loads(outcome.result) == {"files": [{"path": "a/b/c", "bytes": 3}]}


async def test_payload_fields_fill_path_and_content(folder: Path, run: Run) -> None:
    steps = [["write", "{account}/balance", "{cents} of {account}, {{as is}}"], ["append", "log", "{operation_id}"]]
    await run(steps, {"account": "ä", "cents": 5})
    assert (folder / "ä/balance").read_text() == "5 of ä, {as is}"
    assert (folder / "log").read_text() == "op1\n"


async def test_a_second_write_replaces_the_whole_file(folder: Path, run: Run) -> None:
    await run([["write", "a", "{text}"]], {"text": "long text"})
    await run([["write", "a", "{text}"]], {"text": "short"})
    assert (folder / "a").read_text() == "short"


@pytest.mark.parametrize(
    "name",
    ["../out", "a/../../out", "/etc/out", "a//b", "a/./b", "", "a/", "..", "a\0b", ".fencepost/files/state", "x" * 201],
)
async def test_no_path_escapes_the_folder(folder: Path, run: Run, name: str) -> None:
    for steps in ([["write", "{name:raw}", "x"]], [["append", "{name:raw}", "x"]]):
        outcome = await run(steps, {"name": name})
        assert outcome.status is FAILED
    assert sorted(os.listdir(folder)) == [".fencepost"]
    assert os.listdir(folder.parent) == ["files"]


@pytest.mark.parametrize("operation", ["write", "append"])
@pytest.mark.parametrize("path", ["link/in", "link", "dangling", "to-folder/in"])
async def test_symbolic_links_inside_the_folder_are_not_followed(
    folder: Path, run: Run, operation: str, path: str
) -> None:
    outside = folder.parent / "outside"
    outside.mkdir()
    (outside / "kept").write_text("kept")
    (folder / "link").symlink_to(outside / "kept")
    (folder / "dangling").symlink_to(outside / "new")
    (folder / "to-folder").symlink_to(outside)
    assert (await run([[operation, path, "x"]], {})).status is FAILED
    assert [(each.name, each.read_text()) for each in outside.iterdir()] == [("kept", "kept")]


async def test_a_symbolic_link_that_appears_after_the_commit_is_not_followed(folder: Path, run: Run) -> None:
    """Nothing is written through the symbolic link, and the resource is unavailable until the link is removed."""
    from fencepost.resources.file.calls import Calls

    outside = folder.parent / "outside"
    outside.mkdir()

    class Links(Calls):
        def rename(self, old: str, new: str, at: int | None = None) -> None:
            super().rename(old, new, at)
            if new.endswith("/state") and not (folder / "sub").is_symlink():
                (folder / "sub").symlink_to(outside)

    with pytest.raises(ResourceUnavailable, match="cannot be put in place"):
        await run([["write", "sub/a", "x"]], {}, calls=Links())
    assert list(outside.iterdir()) == []
    (folder / "sub").unlink()
    await run([["append", "log", "x"]], {})
    assert (folder / "sub/a").read_text() == "x"


@pytest.mark.parametrize(
    ("before", "steps"),
    [
        ([["write", "a", "x"]], [["append", "a", "x"]]),
        ([["append", "a", "x"]], [["write", "a", "x"]]),
        ([["write", "a", "x"]], [["write", "a/b", "x"]]),
        ([["write", "a/b", "x"]], [["write", "a", "x"]]),
        ([], [["write", "a", "x"], ["write", "a/b", "x"]]),
        ([], [["append", "a/b", "x"], ["append", "a", "x"]]),
        ([], [["append", "a", "two\nlines"]]),
        ([], [["write", "ok", "x"], ["write", "{missing}", "x"]]),
    ],
)
async def test_an_impossible_effect_fails_as_a_whole(
    folder: Path, run: Run, before: list[list[str]], steps: list[list[str]]
) -> None:
    if before:
        assert (await run(before, {})).status is SUCCEEDED
    seen = sorted(path.name for path in folder.rglob("*"))
    outcome = await run(steps, {})
    assert outcome.status is FAILED
    assert outcome.error
    assert {"ok"}.isdisjoint(path.name for path in folder.iterdir())
    assert set(seen) <= {path.name for path in folder.rglob("*")}


async def test_lines_from_another_writer_block_a_command(folder: Path, run: Run) -> None:
    await run([["append", "log", "one"]], {})
    with (folder / "log").open("a") as file:
        file.write("foreign\n")
    outcome = await run([["append", "log", "two"]], {})
    assert outcome.status is AttemptStatus.NOT_ATTEMPTED
    assert "another program writes to it" in outcome.error
    assert (folder / "log").read_text() == "one\nforeign\n"


async def test_a_forgotten_operation_is_not_treated_as_new(tmp_path: Path) -> None:
    subject = FileSubject(tmp_path)
    resource = subject.node(kept=4, batch_limit=4)
    await resource.open()
    for index in range(1, 11):
        await resource.execute(token(1), "n1", [attempt(f"a{index}", index, cents=index)])
    forgotten, new, kept = await resource.execute(
        token(1),
        "n1",
        [attempt("a2", 2, cents=2)._replace(age_ns=1), attempt("a11", 11, cents=11), attempt("a9", 9, cents=9)],
    )
    assert (forgotten.status, new.status, kept.status) == (AttemptStatus.DOUBT, SUCCEEDED, SUCCEEDED)
    assert (new.replayed, kept.replayed) == (False, True)
    assert "OPERATION_FORGOTTEN" in forgotten.error
    assert len(subject.world()) == 11
    # A scheduled command can be far behind the others, but its first attempt has no record that could be missing.
    (first,) = await resource.execute(token(1), "n1", [attempt("scheduled", 3, cents=3)])
    assert (first.status, len(subject.world())) == (SUCCEEDED, 12)
    await resource.close()


async def test_a_restored_folder_must_be_claimed_again(tmp_path: Path) -> None:
    subject = FileSubject(tmp_path)
    resource = subject.node()
    await resource.open()
    await resource.claim(token(1), "n1")
    state = tmp_path / ".fencepost" / "ledger" / "state"
    before = state.read_bytes()
    await resource.claim(token(2), "n1")
    state.write_bytes(before)
    with pytest.raises(ResourceUnavailable, match="restored to an earlier state"):
        await resource.execute(token(2), "n1", [attempt("a")])
    assert await resource.claim(token(2), "n1") is not None
    (outcome,) = await resource.execute(token(2), "n1", [attempt("a")])
    assert outcome.status is SUCCEEDED
    await resource.close()


async def test_a_damaged_state_file_is_refused_and_left_unchanged(tmp_path: Path) -> None:
    subject = FileSubject(tmp_path)
    resource = subject.node()
    await resource.open()
    await resource.claim(token(1), "n1")
    await resource.close()
    state = tmp_path / ".fencepost" / "ledger" / "state"
    for damaged in (
        state.read_bytes()[:-20],
        b"",
        b'{"format":2}',
        state.read_bytes().replace(b'"format":1', b'"format":2'),
    ):
        state.write_bytes(damaged)
        with pytest.raises(ConfigurationError, match="state file cannot be read"):
            await resource.open()
        assert state.read_bytes() == damaged
    await resource.close()


@pytest.mark.parametrize(
    "steps",
    [
        [["remove", "a"]],
        [["write"]],
        [["write", "/etc/a"]],
        [["write", "../a"]],
        [["write", "{a b}"]],
        [["write", "{"]],
    ],
)
def test_invalid_steps_are_refused(steps: list[list[str]], tmp_path: Path) -> None:
    with pytest.raises(ConfigurationError, match=r"effect 'put': the steps are not usable"):
        make_adapter(FileResource, "files", path=tmp_path, effects={"put": FileEffect(steps)})


async def test_a_read_only_directory_blocks_only_its_own_commands():
    user = os.geteuid()
    os.seteuid(user or 65534)  # Permissions do not apply to root.
    try:
        with tempfile.TemporaryDirectory(dir="/tmp") as root:
            Path(root, "closed").mkdir(0o555)
            names = ["closed/a", "closed/new/a", "open/a"]
            attempts = [attempt_of({"name": name}, name, index) for index, name in enumerate(names, 1)]
            async with closing(FileSubject(Path(root)).node(effects={"credit": [["write", "{name:raw}"]]})) as resource:
                await resource.open()
                outcomes = await resource.execute(token(1), "n1", attempts)
    finally:
        os.seteuid(user)
    assert [each.status.name for each in outcomes] == ["NOT_ATTEMPTED", "NOT_ATTEMPTED", "SUCCEEDED"]


@pytest.mark.asyncio
async def test_the_folder_may_be_a_symbolic_link(run, folder):
    target = folder.rename(folder.with_name("volume"))
    folder.symlink_to(target)
    await run([["write", "a.txt", "x"]], {})
    assert (target / "a.txt").read_text() == "x"
