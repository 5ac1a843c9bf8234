"""What must hold after a run of the store. Each function yields a sentence for each violation."""

import operator
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from .programs import NODES
from .runner import Contents

Answers = Sequence[Mapping[str, Any]]
"""The answer to each change that has taken effect, with its value."""

EACH_AT_LEAST = 10
"""How many operations of each kind, and on each node, a run needs."""


def check_state(files: Mapping[str, Contents], applied: Answers, *, on_leader: bool = False) -> Iterator[str]:
    first, contents = next(iter(files.items()))
    for node, other in files.items():
        if tables := [table for table in contents if other[table] != contents[table]]:
            yield f"{first} and {node} differ in {', '.join(tables)}"
    if (counted := contents["counter"][0][0]) != len(applied):
        yield f"the counter is {counted} after {len(applied)} changes"
    ordered = sorted(applied, key=lambda answer: answer["index"])
    if [answer["count"] for answer in ordered] != list(range(1, len(applied) + 1)):
        yield "the answers do not count the changes one by one"
    entries = [answer["entry"] for answer in ordered]
    is_off = operator.gt if on_leader else operator.ne
    if entries != sorted(set(entries)) or any(is_off(answer["index"], answer["entry"]) for answer in applied):
        yield "the indexes that apply has seen do not fit those of the entries"
    rows = {row for row in contents["journal"] if row[2] is not None}
    if odd := rows ^ {(answer["index"], answer["stamp"], answer["value"], answer["price"]) for answer in applied}:
        yield f"the journal contradicts the answers, first in {sorted(odd)[:2]}"


def check_migration(
    contents: Contents, applied: Answers, migrated_at: set[int], *, on_leader: bool = False
) -> Iterator[str]:
    """``migrated_at`` has the indexes at which nodes logged a migration.

    With ``on_leader``, some runs were discarded.
    """
    stored = [index for index, _, value, _ in contents["journal"] if value is None]
    if len(stored) != 1 or stored[0] not in migrated_at or (len(migrated_at) > 1 and not on_leader):
        yield f"the migration ran at {sorted(migrated_at)}, and the file records {stored}"
    elif {(answer["index"] > stored[0], answer["version"]) for answer in applied} != {(False, 1), (True, 2)}:
        yield f"the answers do not change from version 1 to 2 at index {stored[0]}"


def check_coverage(counts: Counter[str]) -> Iterator[str]:
    kinds = ["writes", "swaps", "failed swaps", "repeats", "retries"]
    kinds += [f"{kind} on {node}" for kind in ("reads", "changes") for node in NODES]
    for kind, least in (dict.fromkeys(kinds, EACH_AT_LEAST) | {"whole snapshots": 1}).items():
        if counts[kind] < least:
            yield f"the run shows too little: {counts[kind]} {kind}"
