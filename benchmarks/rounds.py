"""Alternating measurements on a quiet machine. Needs Linux, for the processor time of other programs."""

import asyncio
import os
import platform
import sys
import sysconfig
import time
from collections.abc import Awaitable, Callable, Mapping, Sequence
from pathlib import Path
from statistics import median

OTHERS_MAX = float(os.environ.get("BENCH_OTHERS_MAX", "0.1"))
"""The share of all cores that other programs and the hypervisor may take. 1 accepts every run."""
PATIENCE_S = 300.0


def machine() -> str:
    """The machine and how the interpreter was built, which changes our figures but not etcd's."""
    flags = " ".join(str(sysconfig.get_config_var(name)) for name in ("CONFIG_ARGS", "PY_CORE_CFLAGS"))
    if "--enable-optimizations" in flags or "-fprofile-use" in flags:
        build = "built with profile-guided optimisation"
    else:
        build = "its build flags do not show profile-guided optimisation"
    python = f"{platform.python_implementation()} {platform.python_version()} in {sys.base_prefix}"
    return f"{os.cpu_count()} cores, {platform.platform()}, {python} ({build})"


def spread(values: Sequence[float], form: str) -> str:
    """The median of the rounds, and their range."""
    return f"{median(values):{form}} ({min(values):{form}} to {max(values):{form}})" if values else "-"


async def alternate[K, T](contenders: Mapping[K, Callable[[], Awaitable[T]]], rounds: int) -> dict[K, list[T]]:
    """One undisturbed result per contender and round. The order is reversed after each round."""
    results: dict[K, list[T]] = {name: [] for name in contenders}
    order = list(contenders)
    for _ in range(rounds):
        for name in order:
            results[name].append(await undisturbed(contenders[name]))
        order.reverse()
    return results


async def undisturbed[T](measure: Callable[[], Awaitable[T]]) -> T:
    """Wait for a quiet machine, and repeat ``measure`` until the machine stayed quiet throughout."""
    deadline = time.monotonic() + PATIENCE_S
    while time.monotonic() < deadline:
        others = OtherPrograms()
        await asyncio.sleep(0.3)
        if others.share() > OTHERS_MAX:
            continue
        others = OtherPrograms()
        result = await measure()
        if (share := others.share()) <= OTHERS_MAX:
            return result
        print(f"run discarded: other programs took {share:.0%} of the processors", file=sys.stderr)
    raise SystemExit(f"no quiet run within {PATIENCE_S:g} s; BENCH_OTHERS_MAX=1 accepts disturbed runs")


class OtherPrograms:
    """Processor time, from now on, of everything but this process, its descendants and kernel threads."""

    def __init__(self) -> None:
        self._started, self._ticks = time.monotonic(), _ticks_of_others()

    def share(self) -> float:
        available = (time.monotonic() - self._started) * os.sysconf("SC_CLK_TCK") * (os.cpu_count() or 1)
        return min((_ticks_of_others() - self._ticks) / available, 1.0)


def _ticks_of_others() -> int:
    kernel_thread = 0x00200000  # PF_KTHREAD. These mostly do the benchmark's own disk and network work.
    parents, ticks = {}, {}
    for path in Path("/proc").glob("[0-9]*/stat"):
        try:
            fields = path.read_text().rpartition(")")[2].split()
        except OSError:
            continue  # The process has ended.
        if not int(fields[6]) & kernel_thread:
            pid = int(path.parent.name)
            # Including children that have exited.
            parents[pid], ticks[pid] = int(fields[1]), sum(map(int, fields[11:15]))

    def ours(pid: int) -> bool:
        return pid == os.getpid() or (pid in parents and ours(parents[pid]))

    stolen = int(Path("/proc/stat").read_text().split()[8])
    return stolen + sum(used for pid, used in ticks.items() if not ours(pid))
