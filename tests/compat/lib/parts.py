"""What the parts of a release's data have in common, when they are recorded and when they are opened."""

import json
import re
import shutil
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

from running import APPS, HERE, PY, Failed, fp, release, run

PROGRAM_TEXTS = {"waiting_reason", "note", "error", "found", "explanation"}
"""Sentences of the program's own may be put in other words; whether there is one, and what users have said, may not."""
PLANS_SQLITE = "sqlite:///plans.db"
KEPT = ("snapshot", "log")
"""Each application has lived twice: once with a snapshot at its end, and once without any."""


class Findings:
    """What broke, a line each; one thing that breaks does not hide the next."""

    def __init__(self) -> None:
        self.lines: list[str] = []

    @contextmanager
    def trying(self, what: str) -> Iterator[None]:
        try:
            yield
        except Exception as error:
            said = " ".join(str(error).split()) or "does not hold"
            kind = "" if isinstance(error, (AssertionError, Failed)) else f"{type(error).__name__}: "
            self.lines.append(f"{what}: {kind}{said[:400]}")


def same(was: Any, now: Any, path: str = "") -> None:
    """Everything that was said is said still; more may be. Raises AssertionError."""
    name = path.rpartition(".")[2]
    if isinstance(was, dict):
        assert isinstance(now, dict), f"{path} was an object and is {now!r}"
        for key, value in was.items():
            assert key in now, f"{path}.{key} is gone"
            same(value, now[key], f"{path}.{key}")
    elif isinstance(was, list):
        assert isinstance(now, list), f"{path} had {len(was)} items: {now!r}"[:300]
        assert len(now) == len(was), f"{path} had {len(was)} items: {now!r}"[:300]
        for place, (one, other) in enumerate(zip(was, now, strict=True)):
            same(one, other, f"{path}[{place}]")
    elif name in PROGRAM_TEXTS and isinstance(was, str):
        assert bool(was) == bool(now), f"{path} was {was!r} and is {now!r}"
    else:
        assert was == now, f"{path} was {was!r} and is {now!r}"


def without(document: dict, *names: str) -> dict:
    return {name: value for name, value in document.items() if name not in names}


def plans(at: Path, what: str, url: str, application: str = "plans") -> str:
    return run([*PY, str(APPS / f"{application}.py"), *what.split()], cwd=at, timeout=300, PLANS_URL=url)


def risen(at: Path, application: str, kept: str, *words: str, url: str = "", nodes: int = 1) -> Path:
    """A copy of a folder whose cluster has the newest feature level. With ``kept="snapshot"``, so has its snapshot."""
    folder = Path(shutil.copytree(at, at.with_name(f"{at.name}-risen")))
    driver = [*PY, "-B", str(HERE / "lib" / "rising.py"), str(nodes), kept, str(APPS / f"{application}.py"), "open"]
    assert run([*driver, *words], cwd=folder, timeout=300, PLANS_URL=url) == "risen\n", "the level has not risen"
    return folder


def released(at: Path, what: str, url: str, application: str = "plans") -> str:
    """Run an application on a restored directory, while an operator releases its node."""
    source = (APPS / f"{application}.py").read_text(encoding="utf-8")
    [port] = re.findall(r'CLIENT = .*:(\d+)"$', source, re.MULTILINE)
    with ThreadPoolExecutor(1) as pool:
        running = pool.submit(plans, at, what, url, application)
        while not wait([running], timeout=0.2).done:
            with suppress(Failed):  # The node does not run yet. If it is never released, the application fails.
                release(at, "--endpoints", f"127.0.0.1:{port}")
                break
        return running.result()


def same_entries(at: Path, was: dict) -> str:
    """Compare the recorded entries with the log in ``data``, and return that log as text."""
    tail = fp("log", "tail", "--data-dir", "data", "-n", "1000", cwd=at)["items"]
    entries = {each["index"]: each for each in tail}
    for each in was["tail"]:
        same(without(each, "committed"), entries[each["index"]], f"entry {each['index']}")
    return json.dumps(entries)


def risen_machine(at: Path, what: str, opened: Callable[[Path, str], None], findings: Findings) -> None:
    """The old entries must keep their old rules, although the data directory has the newest level by now."""
    with findings.trying(f"{what} after its level has risen"):
        opened(risen(at / "snapshot", at.name, "snapshot"), "snapshot")
    with findings.trying(f"{what} rebuilt from its old log after its level has risen"):
        folder = risen(at / "log", at.name, "log")
        for file in folder.glob(f"{at.name}.db*"):
            file.unlink()
        if at.name == "teas":  # The imported rows are not in the log, so the replay needs a file that has them.
            shutil.copytree(folder / "outdated", folder, dirs_exist_ok=True)
        opened(folder, "log")


def lives(at: Path, names: tuple[str, ...]) -> dict:
    """Run the application that the folder is named after, once in each of these subfolders."""
    said = {}
    for name in names:
        (at / name).mkdir()
        said[name] = {"said": json.loads(plans(at / name, f"fill {name}", PLANS_SQLITE, at.name))}
    said["log"]["tail"] = fp("log", "tail", "--data-dir", "data", "-n", "1000", cwd=at / "log")["items"]
    return said


def shifted(offset: str) -> dict[str, str]:
    """The variables that shift a process's clock, for example by "-20m".

    Files keep their times, or Python would compile every module again.
    """
    library = run(["faketime", "-m", "-f", "+0", "printenv", "LD_PRELOAD"], cwd=HERE).strip()
    return {"LD_PRELOAD": library, "FAKETIME": offset, "FAKETIME_DONT_FAKE_MONOTONIC": "1", "NO_FAKE_STAT": "1"}
