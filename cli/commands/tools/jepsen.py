"""``fencepost jepsen check``: whether recorded histories are linearizable."""

from pathlib import Path
from typing import Any

import click

from ....base.errors import HistoryInvalid
from ...app import Session, subcommand
from ...output import Renderer
lazy from ....testing.checkers import STEPS_MAX, Explanation, History, Judgement, describe, lines, read_history
lazy from ....testing.checkers import check as judge

EXIT_ILLEGAL, EXIT_UNKNOWN = 8, 1

_COLUMNS = ("file", "verdict", "model", "operations", "keys", "steps")


@subcommand(
    "check",
    examples=("fencepost jepsen check history.jsonl", "fencepost jepsen check history.jsonl ledger.jsonl -v"),
    help="Check recorded histories (one JSON operation per line) for linearizability. Prints `FILE ok`, "
    "`FILE illegal`, or `FILE unknown` if the search reached its limit. With -v, shows on stderr the first response "
    "that no order explains. The operations select the model: read, write and cas a register; append and sappend a "
    "list or string; apply a fenced resource.\n\n"
    "Exit code 8 if a history is illegal, otherwise 1 if one is unknown. Exit code 2 if a file is invalid; the "
    "others are still checked.",
)
@click.argument("files", metavar="FILE…", nargs=-1, required=True)
@click.option("--steps", type=click.IntRange(1), metavar="N", help="Search limit per key. Default: five million.")
def check(session: Session, files: tuple[str, ...], steps: int | None) -> int:
    render = session.render
    rows: list[dict[str, Any]] = []
    bad = False
    for file in files:
        try:
            history = read_history(Path(file))
        except HistoryInvalid as error:
            render.error(error)
            bad = True
            continue
        judgement = judge(history.operations, history.model, steps_max=steps or STEPS_MAX)
        row = _row(click.format_filename(file), history, judgement)
        rows.append(row)
        if render.format == "jsonl":
            render.stream("HistoryVerdict", row)
        elif render.format == "table":
            render.line(f"{row['file']} {row['verdict']}")
            _explain(render, row, verbose=session.settings.verbose)
    if render.format in ("json", "tsv"):
        render.show("HistoryVerdictList", {"items": rows}, _COLUMNS, rows="items")
    verdicts = {row["verdict"] for row in rows}
    code = EXIT_ILLEGAL if "illegal" in verdicts else EXIT_UNKNOWN if "unknown" in verdicts else 0
    return HistoryInvalid.exit_code if bad else code


def _row(file: str, history: History, judgement: Judgement) -> dict[str, Any]:
    return {
        "file": file,
        "verdict": judgement.verdict.value,
        "model": history.model.name,
        "operations": len(history.operations),
        "keys": len(judgement.orders) + len(judgement.explanations),
        "steps": judgement.steps,
        "explanations": [_explanation(each, history) for each in judgement.explanations],
    }


def _explanation(explanation: Explanation, history: History) -> dict[str, Any]:
    def line(place: int) -> dict[str, Any]:
        return {"line": history.numbers[place], "operation": describe(history.operations[place])}

    return {
        "key": explanation.key,
        "verdict": explanation.verdict.value,
        "order": [line(place) for place in explanation.order],
        "state": explanation.state,
        "blocked": None if explanation.blocked is None else line(explanation.blocked),
        "remarks": list(explanation.remarks),
        "steps": explanation.steps,
        "text": list(lines(explanation, history.operations, history.numbers)),
    }


def _explain(render: Renderer, row: dict[str, Any], *, verbose: bool) -> None:
    """Explain a verdict on stderr, so that stdout keeps one line per file."""
    for explanation in row["explanations"]:
        if verbose:
            for line in explanation["text"]:
                render.notice(f"  {line}")
        elif explanation["verdict"] == "unknown":
            render.notice(f"  {explanation['text'][0]}; --steps N lets it search for longer")
