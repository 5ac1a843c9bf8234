"""Plant faults in a copy of the checkout, one at a time, and list those that the tests do not catch.

Exits with 0 if every fault was caught, 1 if some survived, and 2 if the run could not be made.
"""

import argparse
import difflib
import os
import random
import re
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from contextlib import suppress
from importlib.util import cache_from_source
from pathlib import Path

import coverage

from .faults import faults_of

PYTEST = ("-m", "pytest", "-q", "-x", "--tb=line")
SLACK_S = 20
"""A fault counts as caught if the tests take this much more than twice as long as they do without one."""


class CannotRun(Exception):
    pass


def git_paths(*arguments: str) -> list[Path]:
    done = subprocess.run(["git", arguments[0], "-z", *arguments[1:]], capture_output=True, text=True, check=False)
    if done.returncode:
        raise CannotRun(done.stderr.strip())
    return [Path(name) for name in done.stdout.split("\0") if name and os.path.lexists(name)]


def changed_modules(base: str) -> list[Path]:
    """The package's modules that differ from where the branch left ``base``, whether committed or not."""
    paths = git_paths("diff", "--name-only", "--merge-base", base, "--")
    paths += git_paths("ls-files", "--others", "--exclude-standard")
    return [each for each in paths if each.suffix == ".py" and ("src/fencepost" / each).exists()]


def nearest_tests(module: Path) -> list[str]:
    """The test files that import the module, then those in the folder that mirrors the module's."""
    parent = re.escape(".".join(("fencepost", *module.parent.parts)))
    imports = re.compile(rf"{parent}(\.| import (\([^)]*|.*)\b){module.stem}\b")
    importers = [each for each in Path("tests").rglob("test_*.py") if imports.search(each.read_text("utf-8"))]
    mirrored = ("tests" / module.parent).glob("test_*.py")
    return list(dict.fromkeys(map(str, [*sorted(importers), *sorted(mirrored)])))


def run(copy: Path, arguments: list[str], timeout_s: float | None = None) -> tuple[int | None, str]:
    """Run Python in the copy. Returns its exit status, which is None after a timeout, and its output."""
    # The path makes processes that the tests start import the copy too.
    environment = {**os.environ, "PYTHONPATH": str(copy / "src"), "PYTEST_DEBUG_TEMPROOT": str(copy.parent)}
    with tempfile.TemporaryFile("w+", errors="replace") as output:
        command, status = [sys.executable, *arguments], None
        process = subprocess.Popen(
            command, cwd=copy, env=environment, stdout=output, stderr=output, start_new_session=True
        )
        try:
            with suppress(subprocess.TimeoutExpired):
                status = process.wait(timeout_s)
        finally:
            # An interrupt lets the fixtures stop their servers, which may have process groups of their own.
            process.send_signal(signal.SIGINT)
            with suppress(subprocess.TimeoutExpired):
                process.wait(SLACK_S)
            with suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
            process.wait()
        output.seek(0)
        return status, output.read()


def tests_by_line(copy: Path, module: Path, tests: list[str]) -> dict[int, list[str]]:
    """Check that the tests pass without a fault, and return those that run each line of the module."""
    shutil.copy(Path(__file__).with_name("contexts.py"), copy / "src/mutate_contexts.py")
    measure = ["-m", "coverage", "run", f"--rcfile={os.devnull}", "--data-file=.reached", f"--include={module}"]
    status, output = run(copy, [*measure, *PYTEST, "-p", "mutate_contexts", *tests])
    if status != 0:
        raise CannotRun(f"{output}\nthe tests of {module} do not pass without a fault")
    data = coverage.CoverageData(str(copy / ".reached"))
    data.read()
    return data.contexts_by_lineno(str(copy / module))


def change_of(before: str, after: str) -> str:
    lines = list(difflib.unified_diff(before.split("\n"), after.split("\n"), n=0))[3:]
    return "\n".join(f"    {line[0]} {line[1:].strip()}" for line in lines)


def try_module(copy: Path, module: Path, tests: list[str], sample: int | None, seed: int) -> int:
    """Print the survivors and a summary. Returns the number of survivors."""
    if not tests:
        raise CannotRun(f"no test file imports {module} or mirrors its folder; name some with --tests")
    target, started = copy / module, time.monotonic()
    original = target.read_text("utf-8")
    reached = tests_by_line(copy, module, tests)
    timeout_s = 2 * (time.monotonic() - started) + SLACK_S

    def plant(source: str) -> None:
        target.write_text(source, "utf-8")
        # Python would reuse the bytecode of a file that has the same size and was written in the same second.
        Path(cache_from_source(str(target))).unlink(missing_ok=True)

    faults = faults_of(original)
    chosen = faults if sample is None else random.Random(seed).sample(faults, min(sample, len(faults)))
    survivors = timeouts = 0
    for fault in sorted(chosen, key=lambda each: each.line):
        source, status = fault.source(), 0
        reaching = {test for line in fault.reached_at or () for test in reached.get(line, ())}
        # The empty name stands for the time before the first test, when modules are imported.
        selected = tests if fault.reached_at is None or "" in reaching else sorted(reaching)
        if selected:
            plant(source)
            status, output = run(copy, [*PYTEST, *selected], timeout_s)
            if "ERROR: not found:" in output:
                raise CannotRun(f"{output}\nthe names of the tests of {module} differ between runs")
        timeouts += status is None
        if status == 0:
            survivors += 1
            print(f"{module}:{fault.line}: {'survived' if selected else 'not reached'}")
            print(change_of(original, source), flush=True)
    plant(original)
    print(f"{module}: {len(faults)} faults, {len(chosen)} tried, {survivors} survived, {timeouts} timed out")
    return survivors


def main() -> int:
    parser = argparse.ArgumentParser(prog="make mutate ARGS=", description=__doc__)
    parser.add_argument("modules", nargs="*", type=Path, help="paths of modules (default: those the branch changed)")
    parser.add_argument("--base", default="main", help="the branch to compare with (default: main)")
    parser.add_argument("--tests", nargs="+", help="test files or folders (default: the nearest to each module)")
    parser.add_argument("--sample", type=int, help="how many faults to try in each module (default: all)")
    parser.add_argument("--seed", type=int, default=1, help="chooses the sample (default: 1)")
    options = parser.parse_args()
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    files = git_paths("ls-files", "--cached", "--others", "--exclude-standard")
    # Real, relative paths only: any other could lead from the copy back into the checkout.
    modules = [Path(os.path.relpath(each.resolve())) for each in options.modules or changed_modules(options.base)]
    for module in modules:
        if module.suffix != ".py" or module not in files:
            raise CannotRun(f"{module} is not a Python file of this checkout")
    if not modules:
        print(f"no module differs from {options.base}")
        return 0
    tests = [os.path.relpath(each) for each in options.tests or ()]
    with tempfile.TemporaryDirectory() as folder:
        copy = Path(folder).resolve() / "copy"
        for path in files:
            (copy / path).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy2(path, copy / path, follow_symlinks=False)
        survivors = [
            try_module(copy, each, tests or nearest_tests(each), options.sample, options.seed) for each in modules
        ]
    return 1 if any(survivors) else 0


if __name__ == "__main__":
    try:
        sys.exit(main())
    except CannotRun as error:
        print(error, file=sys.stderr)
        sys.exit(2)
