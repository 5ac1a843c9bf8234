"""The result of a contract run: a verdict for each fault scenario (*cell*), and the strongest guarantee shown."""

from dataclasses import dataclass
from enum import StrEnum

from ...outbox.resource import Guarantee

STRONGEST_FIRST = (Guarantee.FENCED, Guarantee.KEYED, Guarantee.NAKED)


class Verdict(StrEnum):
    """The result of one fault scenario for one guarantee."""

    HELD = "held"
    VIOLATED = "violated"
    NOT_SHOWN = "not shown"
    """The scenario could not be tested, because the ``World`` lacks something that it needs. This is not a pass."""
    NOT_PROMISED = "not promised"
    """The guarantee promises nothing in this scenario."""


class ContractViolated(AssertionError):
    """A declared guarantee does not hold. The exception's message is the full report."""


@dataclass(frozen=True, slots=True)
class CellReport:
    """The result of one fault scenario (*cell*)."""

    cell: str
    """The scenario's name, such as ``"stale-after-newer"``."""
    title: str
    verdict: Verdict
    """The verdict for the guarantee that the user declared."""
    seen: tuple[str, ...] = ()
    """One sentence per violation."""
    reproduce: str = ""
    """Python code that runs only this scenario; empty unless the guarantee was violated."""
    fallback: Guarantee | None = None
    """The strongest guarantee that held in this scenario. Set only if the scenario violated the declared guarantee."""
    note: str = ""
    """A remark for the report: why the scenario was skipped, or at how many lines of the handler the fault was
    injected.
    """
    verdicts: tuple[tuple[Guarantee, Verdict], ...] = ()
    """The verdict for every guarantee."""

    def verdict_for(self, guarantee: Guarantee) -> Verdict:
        """The verdict that this scenario would have if ``guarantee`` had been declared."""
        return dict(self.verdicts)[guarantee]

    def lines(self) -> list[str]:
        """Format this scenario's result as lines of text."""
        found = [f"{self.verdict:<12}  {self.title}" + (f"  ({self.note})" if self.note else "")]
        found += [f"{'':14}seen: {sentence}" for sentence in self.seen]
        if self.reproduce:
            fallback = f"{self.fallback}" if self.fallback else "nothing, not even naked"
            found += [f"{'':14}reproduce: {self.reproduce}", f"{'':14}this would be: {fallback}"]
        return found


@dataclass(frozen=True, slots=True)
class Report:
    """The results of all fault scenarios (*cells*). ``str()`` formats them for reading."""

    subject: str
    declared: Guarantee
    cells: tuple[CellReport, ...]
    total_cells: int = 0
    """How many scenarios a full run has. Set only if the run was limited to some scenarios with the argument ``only``;
    otherwise 0.
    """

    @property
    def violated(self) -> tuple[CellReport, ...]:
        """The scenarios in which the declared guarantee was violated."""
        return tuple(cell for cell in self.cells if cell.verdict is Verdict.VIOLATED)

    @property
    def not_shown(self) -> tuple[CellReport, ...]:
        """The scenarios that could not be tested with the given ``World``."""
        return tuple(cell for cell in self.cells if cell.verdict is Verdict.NOT_SHOWN)

    @property
    def shown(self) -> Guarantee | None:
        """The strongest guarantee that passed all of its scenarios, or None."""
        return self._strongest(Verdict.VIOLATED, Verdict.NOT_SHOWN)

    @property
    def not_refuted(self) -> Guarantee | None:
        """The strongest guarantee that no scenario violated, even if some of its scenarios could not be tested."""
        return self._strongest(Verdict.VIOLATED)

    def cell(self, name: str) -> CellReport:
        """The result of the scenario with this name. Raises :class:`KeyError` if that scenario was not run."""
        for cell in self.cells:
            if cell.cell == name:
                return cell
        raise KeyError(name)

    def check(self, *, complete: bool = False) -> None:
        """Raise :class:`ContractViolated` if a scenario violated the declared guarantee. With ``complete``, also raise
        it if a scenario could not be tested.
        """
        if self.violated or (complete and self.not_shown):
            raise ContractViolated(str(self))

    def summary(self) -> str:
        """The report in one line."""
        counts = [f"{len([c for c in self.cells if c.verdict is verdict])} {verdict}" for verdict in Verdict]
        return f"{self.subject}: {self.declared} declared, {self.shown or 'nothing'} shown; {', '.join(counts)}"

    def __str__(self) -> str:
        lines = [f"{self.subject}: {self.declared} was declared"]
        for cell in self.cells:
            lines += cell.lines()
        part = f" by these {len(self.cells)} of {self.total_cells} cells" if self.total_cells else ""
        lines.append(f"the strongest guarantee that was shown{part}: {self.shown or 'none, not even naked'}")
        if self.not_refuted is not self.shown and self.not_refuted is not None:
            lacking = [c.title for c in self.cells if c.verdict_for(self.not_refuted) is Verdict.NOT_SHOWN]
            lines.append(f"no cell violates {self.not_refuted}, but this was not shown: {', '.join(lacking)}")
        return "\n".join(lines)

    def _strongest(self, *wrong: Verdict) -> Guarantee | None:
        for guarantee in STRONGEST_FIRST:
            if not any(cell.verdict_for(guarantee) in wrong for cell in self.cells):
                return guarantee
        return None
