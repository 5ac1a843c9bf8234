"""Runs all fault scenarios against a user's handler or resource."""

from collections.abc import Callable, Iterable
from dataclasses import replace

from ...base.errors import ConfigurationError
from ...outbox.resource import Guarantee
from .cells import CELLS, Cell
from .node import Node
from .report import STRONGEST_FIRST, CellReport, Report, Verdict
from .stage import ALL, Broken, Findings, Setting
from .world import NotShown, World


def effect_contract(
    make: Callable[[], World],
    guarantee: Guarantee | str,
    *,
    queryable: bool = False,
    ordered: bool = False,
    only: Iterable[str] | None = None,
    steps_max: int = 40,
    bound_s: float = 10.0,
    patience_s: float = 0.1,
) -> Report:
    """Run the fault matrix against a handler or a resource, and report which guarantees hold.

    ``make`` returns a fresh :class:`World` for each cell. ``guarantee`` is the declared one: ``"fenced"``, ``"keyed"``
    or ``"naked"``. Set ``queryable`` if it can look up an operation's outcome, and ``ordered`` if it enforces lane
    order itself. ``only`` selects cells; a suffix such as ``@7`` selects one step. A node is interrupted at up to
    ``steps_max`` steps (0: all). Calls time out after ``bound_s``. A frozen node that blocks another is resumed after
    ``patience_s``, or ten times the duration of an attempt if that is longer.

    Blocks, and runs each node on its own thread. Violations do not raise until :meth:`Report.check` is called.
    Raises :class:`ConfigurationError` for an unknown guarantee or cell.
    """
    declared = _guarantee(guarantee)
    chosen = _chosen(only)
    setting = Setting(make, declared, steps_max, bound_s, patience_s)
    with setting.stage() as stage:
        name = getattr(make, "__name__", "")
        subject = type(stage.world).__name__ if name in ("", "<lambda>") else name
        node = stage.node()
    call = f"effect_contract({subject}, {declared.value!r}"
    call += ", queryable=True" * queryable + ", ordered=True" * ordered
    reports = []
    for cell, step in chosen:
        limit = _limit(cell, node)
        undeclared = (cell.needs_query and not queryable) or (cell.needs_lanes and not ordered)
        promised = set(() if limit or undeclared else cell.promised_by)
        why_not = limit or _why_not_repeated(cell, declared)
        reports.append(_report(cell, declared, promised, why_not, replace(setting, only_step=step), call))
    return Report(subject, declared, tuple(reports), 0 if only is None else len(CELLS))


def _guarantee(name: Guarantee | str) -> Guarantee:
    try:
        return Guarantee(name)
    except ValueError:
        raise ConfigurationError(f"no guarantee {name!r}", next_step="fenced, keyed or naked") from None


def _chosen(only: Iterable[str] | None) -> list[tuple[Cell, int]]:
    if only is None:
        return [(cell, 0) for cell in CELLS]
    by_name = {cell.name: cell for cell in CELLS}
    chosen = []
    for name in [only] if isinstance(only, str) else only:
        plain, at, step = name.partition("@")
        if plain not in by_name or (at and not (step.isdigit() and by_name[plain].steps)):
            raise ConfigurationError(f"no cell {name!r}", next_step=f"one of {', '.join(by_name)}")
        chosen.append((by_name[plain], int(step or 0)))
    return chosen


def _limit(cell: Cell, node: Node) -> str:
    """Why this node's handler cannot pass the scenario, for example because it has no claim hook; empty if it can."""
    if node.is_handler and cell.needs_resource:
        return cell.needs_resource
    return "" if node.forwards_claims else cell.needs_claim


def _why_not_repeated(cell: Cell, declared: Guarantee) -> str:
    if declared not in cell.promised_by:
        return f"by {declared}"
    return "no query is declared" if cell.needs_query else "no lane order is declared"


def _report(
    cell: Cell, declared: Guarantee, promised: set[Guarantee], why_not: str, setting: Setting, call: str
) -> CellReport:
    findings = Findings()
    shown = True
    try:
        if promised:
            cell.play(setting, findings)
    except NotShown as error:
        shown, findings.note = False, f"{error}"
    except Broken as error:
        findings.wrong.append((ALL, f"{error}"))
    verdicts = tuple((each, _verdict(each, promised, findings, shown)) for each in STRONGEST_FIRST)
    verdict = dict(verdicts)[declared]
    seen = tuple(text for guarantees, text in findings.wrong if declared in guarantees)
    if verdict is not Verdict.VIOLATED:
        note = why_not if verdict is Verdict.NOT_PROMISED else findings.note
        return CellReport(cell.name, cell.title, verdict, note=note, verdicts=verdicts)
    place = seen[0].partition(" ")[0] if seen[0].startswith("@") else ""
    return CellReport(
        cell.name,
        cell.title,
        verdict,
        seen=seen,
        reproduce=f'{call}, only=["{cell.name}{place}"])',
        fallback=next((each for each, found in verdicts if found not in (Verdict.VIOLATED, Verdict.NOT_SHOWN)), None),
        note=findings.note,
        verdicts=verdicts,
    )


def _verdict(guarantee: Guarantee, promised: set[Guarantee], findings: Findings, shown: bool) -> Verdict:
    if guarantee not in promised:
        return Verdict.NOT_PROMISED
    if any(guarantee in guarantees for guarantees, _ in findings.wrong):
        return Verdict.VIOLATED
    return Verdict.HELD if shown else Verdict.NOT_SHOWN
