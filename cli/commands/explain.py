"""``fencepost explain``: the cause and remedy of each error code."""

from __future__ import annotations

import textwrap

import click

from ...raft.core.errors import NotFound
from ...resources.common.settings import did_you_mean
from ..app import FencepostCommand, current_session
from ..explanations import EXPLANATIONS, describe


@click.command(
    cls=FencepostCommand,
    examples=("fencepost explain OUTCOME_UNKNOWN", "fencepost explain"),
    short_help="What an error code means, and what to do.",
    help="What an error code means, whether anything was committed, and what to do. Without CODE, list all codes.",
)
@click.argument("code", required=False)
def explain(code: str | None) -> None:
    render = current_session().render
    if code is None:
        rows = [describe(known) for known in EXPLANATIONS]
        columns = ["code", "outcome", "exit code", "title"]
        render.show("ExplanationList", {"items": rows}, columns, rows="items")
        return
    known = code.upper().replace("-", "_")
    if known not in EXPLANATIONS:
        raise NotFound(f"no error code {code!r}{did_you_mean(known, EXPLANATIONS)}", next_step="fencepost explain")
    found = describe(known)
    if render.format == "table":
        render.line(f"{render.style(found['code'], '1')}: {found['title']}")
        render.line(f"outcome {found['outcome']}, exit code {found['exit_code']}")
        for paragraph in found["text"].split("\n\n"):
            render.line("")
            render.line(textwrap.fill(paragraph, 96, break_on_hyphens=False))
        return
    render.show("Explanation", found, list(found))
