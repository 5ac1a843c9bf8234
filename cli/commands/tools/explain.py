"""``fencepost explain``: the cause and remedy of each error code."""

import textwrap

import click

from ....base.errors import NotFound
from ....base.settings import did_you_mean
from ...app import Session, subcommand
from ...explanations import EXPLANATIONS, describe


def _codes(ctx: click.Context, param: click.Parameter, incomplete: str) -> list[str]:
    return [code for code in EXPLANATIONS if code.startswith(incomplete.upper().replace("-", "_"))]


@subcommand(
    examples=("fencepost explain OUTCOME_UNKNOWN", "fencepost explain"),
    help="What an error code means, whether anything was committed, and what to do. Without CODE, list all codes.",
)
@click.argument("code", required=False, shell_complete=_codes)
def explain(session: Session, code: str | None) -> None:
    render = session.render
    if code is None:
        rows = [describe(known) for known in EXPLANATIONS]
        columns = ["code", "outcome", "exit code", "title"]
        render.show("ExplanationList", {"items": rows}, columns, rows="items")
        return
    known = code.upper().replace("-", "_")
    if known not in EXPLANATIONS:
        raise NotFound(f"no error code {code!r}{did_you_mean(known, EXPLANATIONS)}", next_step="fencepost explain")
    found = describe(known)
    lines = [
        render.style(known, "1", f": {found['title']}"),
        f"outcome {found['outcome']}, exit code {found['exit_code']}",
    ]
    for part in found["text"].split("\n\n"):
        lines += ["", *textwrap.wrap(part, 96, break_on_hyphens=False)]
    render.show_text("Explanation", found, lines)
