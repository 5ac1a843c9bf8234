"""A dry run says of each line what the real run then does, for generated files and commands in every state.

What the real run has done is read from the node's state, because both runs share the code that reports it.
"""

import asyncio
import csv
import json
import random
from collections import Counter
from collections.abc import Iterator
from pathlib import Path
from typing import Any, NamedTuple

import pytest

from fencepost import Command, Guarantee, Permanent, PythonEffect, PythonResource, Retryable, Wait
from fencepost.outbox.dispatch.definition import Definition
from fencepost.outbox.dispatch.policy import RetryPolicy
from fencepost.outbox.state.record import TERMINAL
from fencepost.outbox.state.revival import replaced_by
from fencepost.server.config.extensions import Extensions

from .nodes import Cluster
from .running import run

pytestmark = pytest.mark.slow

SEEDS = [*range(8), *(pytest.param(seed, marks=pytest.mark.slow) for seed in range(8, 48))]
LINES = 60
FAR_NS = 50_000 * 86_400 * 10**9
CONSTRAINT = "only_positive"
BOOKS = f"""
[resources.books]
kind = "sqlite"
path = "books.db"
schema = "CREATE TABLE IF NOT EXISTS paid(cents INTEGER CONSTRAINT {CONSTRAINT} CHECK (cents > 0), note TEXT) STRICT"
effects.pay.sql = "INSERT INTO paid VALUES (:cents, :note)"
"""
COLUMNS = {"id": "Reference", "lane": "Cost Centre", "cents": "Amount Cents", "note": "Remark"}
ENDED = ("succeeded", "failed", "dead", "discarded", "cancelled", "replaced")
UNFINISHED = {"books": ("committed",), "desk": ("committed", "dispatched", "retry-wait", "in-doubt")}
MISFITS = ("12.25", "1.5", "ten", "")

Line = dict[str, str] | str
"""A row's fields, or a malformed line."""


class Bank(Cluster):
    """``books`` converts values. ``desk`` takes any, and brings a command into the state that its note names."""

    def _parts(self) -> Extensions:
        self.calls, self._released = 0, asyncio.Event()

        async def pay(context: Any, payload: Any) -> None:
            self.calls += 1
            if payload["note"] == "dispatched":
                await self._released.wait()
            if payload["cents"].startswith("-"):
                raise Permanent(CONSTRAINT)
            if error := {"retry-wait": Retryable, "in-doubt": ConnectionResetError}.get(payload["note"]):
                raise error("as the note says")

        desk = PythonResource("desk", {"pay": PythonEffect(pay)}, guarantee=Guarantee.NAKED, allow_duplicates=True)
        return Extensions(resources={"desk": Definition(desk, RetryPolicy(backoff_ns=FAR_NS, backoff_max_ns=FAR_NS))})

    def release(self) -> None:
        """Let the commands end that are now dispatched."""
        released, self._released = self._released, asyncio.Event()
        self.do(released.set)

    def commands(self, prefix: str) -> Commands:
        def look() -> Commands:
            return {
                name: Known(each.state, each.error, each.lane, json.loads(each.payload), replaced_by(each))
                for name, each in self.nodes["n1"].machine.commands.items()
                if name.startswith(prefix)
            }

        return self.do(look)


class Known(NamedTuple):
    state: str
    error: str
    lane: str
    payload: Any
    replaced_by: str


Commands = dict[str, Known]


class Verdict(NamedTuple):
    kind: str
    """``new``, ``replacing``, ``replayed``, ``misfit`` or the code of a refusal."""
    operation_id: str | None


@pytest.fixture(scope="module")
def bank(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Bank]:
    with Bank(tmp_path_factory.mktemp("bank"), definitions=BOOKS, handlers=True) as cluster:
        yield cluster


class Case:
    """One file, its options, and the commands that the cluster has had before it."""

    def __init__(self, seed: int, bank: Bank, folder: Path) -> None:
        self._chance, self._bank, self._folder, self._prefix = random.Random(seed), bank, folder, f"s{seed}-"
        self._resource = ("books", "desk")[seed % 2]
        self._replace = ((), ("failed",), ("cancelled",), ("failed", "cancelled"))[seed // 2 % 4]
        self._is_csv, self._is_mapped, self._has_lanes = (self._chance.random() < 0.6 for _ in range(3))
        # A run that waits for outcomes would wait for ever for an unfinished command.
        self._wait = ("committed", "done")[seed // 8 % 2]
        self._states = ENDED + (UNFINISHED[self._resource] if self._wait == "committed" else ())
        self._path = folder / "input"
        self.lines: list[Line] = []
        self.expected_kinds = {"new", "replayed", "OPERATION_ID_REUSED", *["replacing"] * bool(self._replace)}

    def _row(self, name: str, **fields: str) -> dict[str, str]:
        lane = self._chance.choice(("", "a", "b"))
        row = {"id": name, "lane": lane and self._prefix + lane, "cents": str(self._chance.randint(1, 999)), "note": ""}
        return row | fields

    def _submit(self, row: dict[str, str], state: str, **times: int) -> None:
        name, lane = row["id"], row["lane"] if self._has_lanes else ""
        self._bank.client.submit(Command(name, self._resource, "pay", lane, row, **times), wait=Wait.COMMITTED)
        self._bank.wait_for(name, state)

    def _use(self, state: str, number: int) -> list[dict[str, str]]:
        """Bring a command into the state. Returns its row, and that of its replacement if it has one."""
        name, client = f"{self._prefix}{state}-{number}", self._bank.client
        row = self._row(name, note=state, lane=name)  # An unfinished command must not hold up others.
        if state in ("failed", "replaced"):
            self._submit(row := row | {"cents": "-5"}, "failed")
        elif state in ("dead", "discarded"):
            self._submit(row, "dead", deadline_ns=1)
        elif state in ("committed", "cancelled"):
            self._submit(row, "committed", not_before_ns=FAR_NS)
        else:
            self._submit(row, state)
        if state in ("discarded", "cancelled"):
            (client.discard if state == "discarded" else client.cancel)(name)
        return [row, row | {"cents": ("7", "-7")[number]}] if state == "replaced" else [row]

    def prepare(self) -> None:
        used = [self._use(state, number) for state in self._states for number in range(2)]
        self._write([rows[1] for rows in used if len(rows) == 2])
        assert self._run("--replace", "failed")[0]["replaced"] == 2
        for _ in range(LINES):
            self.lines.append(self._line([row for rows in used for row in rows]))
        self._write(self.lines)

    def _line(self, used: list[dict[str, str]]) -> Line:
        chance = self._chance
        earlier = [each for each in self.lines[-6:] if isinstance(each, dict) and each["id"]]
        kind = chance.choices(("new", "used", "earlier", "malformed"), (4, 6, 4 * bool(earlier), 1))[0]
        if kind == "malformed":
            texts = ("x1;y", "v1;w;x;y;z") if self._is_csv else ('{"id": ', "[1]", '{"id": true}')
            return chance.choice((*texts, self._row("", note="no id"), self._row(self._prefix + "x" * 300)))
        if kind == "new":
            row = self._row(f"{self._prefix}new-{len(self.lines)}")
        elif kind == "used":
            row = chance.choice(used)
        else:
            row = chance.choice(earlier)
            # In another lane, the later line could overtake the earlier one, and take its id.
            row = chance.choice((row, self._row(row["id"])))
        changes: list[dict[str, str]] = [
            {"cents": str(chance.randint(1000, 1999)), "note": ""},
            {"cents": chance.choice(MISFITS), "note": ""},
            {"cents": "-1", "note": ""},
            {"lane": chance.choice(("", self._prefix + "c"))},
        ]
        return row | chance.choices([{}, *changes], (6, 3, 2, 1, 1))[0]

    def _write(self, lines: list[Line]) -> None:
        names = COLUMNS if self._is_mapped else {name: name for name in COLUMNS}

        def text(line: Line) -> str:
            if isinstance(line, str):
                return line
            return ";".join(line.values()) if self._is_csv else json.dumps({names[key]: line[key] for key in line})

        head = [";".join(names.values())] * self._is_csv
        self._path.write_text("".join(f"{each}\n" for each in (*head, *map(text, lines))))

    def _run(self, *options: str) -> tuple[dict[str, Any], list[Verdict]]:
        """The summary, and for each line its id with its state or the code of its refusal."""
        results = self._folder / "results"
        results.unlink(missing_ok=True)  # A dry run would keep the results of an earlier run.
        options += ("--results", str(results), "--endpoints", self._bank.endpoints, "-o", "json")
        options += ("--lane-field", "lane") * self._has_lanes
        options += tuple(f"--map={name}={column}" for name, column in COLUMNS.items()) * self._is_mapped
        ran = run("submit", self._resource, "pay", "--bulk", f"@{self._path}", *options)
        assert ran.stdout, ran.stderr
        summary = json.loads(ran.stdout)
        assert not summary["stopped"], summary
        with results.open() as file:
            if self._is_csv:
                found = [(row[5], row[4] or None) for row in list(csv.reader(file, delimiter=";"))[1:]]
            else:
                found = [(each["state"], each["id"]) for each in map(json.loads, file)]
        codes = {each["line"] - 1 - self._is_csv: each["code"] for each in summary["problems"]}
        verdicts = [Verdict(codes[at] if kind == "refused" else kind, name) for at, (kind, name) in enumerate(found)]
        return summary, verdicts

    def compare(self) -> list[Verdict]:
        """Returns what has happened to each line."""
        bank, replace = self._bank, [f"--replace={kind}" for kind in self._replace]
        before, calls, last_index = bank.commands(self._prefix), bank.calls, bank.settle()
        check, foreseen = self._run("--dry-run", *replace)
        assert (bank.commands(self._prefix), bank.calls, bank.settle()) == (before, calls, last_index)

        summary, reported = self._run("--wait", self._wait, *replace)
        after = self._settled(before)
        happened = list(self._verdicts(reported, before, after))
        assert {name for kind, name in happened if kind in ("new", "replacing", "misfit")} == after.keys() - before
        created: set[str | None] = set()
        for line, (said, name), real in zip(self.lines, foreseen, happened, strict=True):
            kind = said
            if said == "valid":
                kind = "replayed" if name in created else "new" if name == line["id"] else "replacing"
                created.add(name)
            elif said == "repeated":
                kind = "replayed"
            elif not said.isupper():
                assert said == ("replaced" if before[name].replaced_by else before[name].state), line
                kind = "replayed"
            # The real run spends an id on a value that does not fit. The dry run refuses the line under its own id.
            if real.kind == "misfit" and kind == "COMMAND_INVALID":
                assert name in (line["id"], real.operation_id), line
            else:
                assert Verdict(kind, name) == real, line
        kinds = Counter(kind for kind, _ in happened)
        assert (check["new"], check["replaced"]) == (kinds["new"] + kinds["replacing"], kinds["replacing"])
        assert check["replayed"] + check["repeated"] == kinds["replayed"]
        assert check["conflicts"] == summary["conflicts"] == kinds["OPERATION_ID_REUSED"]
        return happened

    def _settled(self, before: Commands) -> Commands:
        commands = self._bank.nodes["n1"].machine.commands
        new = self._bank.commands(self._prefix).keys() - before
        self._bank.until(lambda: all(commands[name].state in TERMINAL for name in new), "the new commands have ended")
        return self._bank.commands(self._prefix)

    def _verdicts(self, reported: list[Verdict], before: Commands, after: Commands) -> Iterator[Verdict]:
        seen, originals = set(before), {each.replaced_by: name for name, each in after.items()}
        for line, (kind, name) in zip(self.lines, reported, strict=True):
            if kind.isupper():
                yield Verdict(kind, name)
                continue
            command = after[name]
            assert (command.payload, command.lane) == (line, line["lane"] * self._has_lanes)
            if name not in before and command.state == "failed" and CONSTRAINT not in command.error:
                yield Verdict("misfit", name)
            elif name in seen:
                yield Verdict("replayed", name)
            else:
                assert name not in originals or before[originals[name]].state in ("failed", "dead", "cancelled")
                yield Verdict("replacing" if name in originals else "new", name)
            seen.add(name)


@pytest.mark.parametrize("seed", SEEDS)
def test_a_dry_run_and_the_real_run_agree_on_every_line(seed: int, bank: Bank, tmp_path: Path) -> None:
    case = Case(seed, bank, tmp_path)
    try:
        case.prepare()
        kinds = {kind for kind, _ in case.compare()}
    finally:
        bank.release()
    assert kinds >= case.expected_kinds, "the file is too dull to show anything"
