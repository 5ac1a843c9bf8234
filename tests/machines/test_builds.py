"""What makes two programs one build, or two."""

import os
import re
import runpy
import sys
from functools import cache, partial
from types import SimpleNamespace
from typing import Literal

import pytest
from msgspec import Struct, defstruct

from fencepost import SqliteMachine
from fencepost.api.proposals.codec import MsgpackCodec
from fencepost.machines.applying.builds import build_of

from ..processes import run_process

SCHEMA = "CREATE TABLE t (a)"
PROGRAM = """
from dataclasses import dataclass
from fencepost import SqliteMachine
from fencepost.machines.applying.builds import build_of
from fencepost.api.proposals.codec import MsgpackCodec

FEE = 1

@dataclass
class Base:
    def apply(self, context, command):
        return command in {"a", "b", "c", "d", "e"} and [FEE for _ in command]

class Memory(Base):
    pass

def apply(db, context, command):
    return command in {"a", "b", "c", "d", "e"} and FEE

for machine in (Memory(), SqliteMachine(__file__ + ".db", schema="CREATE TABLE t (a)", apply=apply)):
    print(build_of(machine, MsgpackCodec(Base | None)))
"""


def first(db, context, command, extra=None):
    return 1


def second(db, context, command, extra=None):
    return 1


def closure(held):
    return lambda db, context, command: held


class Callable:
    def __call__(self, db, context, command):
        return 1

    def method(self, db, context, command):
        return 1


class Tree(Struct):
    children: list[Tree]


def build(apply=first, result=int, schema=SCHEMA, **options):
    return build_of(SqliteMachine("unused.db", schema=schema, apply=apply, **options), MsgpackCodec(result))


def test_code_steps_and_result_types_make_different_builds():
    results = [str, Tree, list[int], list[str], dict[int, int], dict[str, int], Literal[1], Literal[2]]
    results += [defstruct("R", [field]) for field in (("a", int), ("b", int), ("a", str))]
    builds = [
        *(build(wrap(each)) for each in (first, second) for wrap in (lambda same: same, cache, closure)),
        build(Callable()),
        build(Callable().method),
        build(schema="CREATE TABLE t (b)"),
        build(migrations=["DROP TABLE t"]),
        build(migrations=[lambda db, context: 1]),
        build(migrations=[lambda db, context: 2]),
        *(build(result=result) for result in results),
    ]
    assert len(set(builds)) == len(builds)
    assert all(re.fullmatch("[0-9a-f]{16}", each) for each in builds)


def test_objects_of_one_node_do_not_make_a_build():
    assert build(closure(object())) == build(closure(object()))
    assert build(partial(first, extra="n1")) == build(partial(first, extra="n2")) != build(partial(second))
    assert build(Callable()) == build(Callable())
    assert build(Callable().method) == build(Callable().method)
    assert build(result=int | str) == build(result=str | int)


def test_the_version_and_the_library_make_a_build():
    usual, older = (SqliteMachine("unused.db", schema="", apply=print) for _ in range(2))
    older._library = "3.0"
    machines = [SimpleNamespace(), SimpleNamespace(machine_version=2), usual, older]
    assert len({build_of(machine, MsgpackCodec()) for machine in machines}) == 4


def test_code_without_a_source_is_told_apart():
    def compiled(number):
        return eval(f"lambda db, context, command: {number}", {})

    assert build(compiled(1)) == build(compiled(1)) != build(compiled(2))


def test_a_machine_that_raises_when_it_is_inspected_has_a_build():
    class Touchy:
        def __getattr__(self, name):
            raise RuntimeError(name)

    assert build_of(Touchy(), MsgpackCodec(int)) != build_of(Touchy(), MsgpackCodec(str))


def test_a_script_that_was_run_without_a_loader_has_its_source_hashed(tmp_path, capsys):
    for fee in "12":
        (tmp_path / "app.py").write_text(PROGRAM.replace("FEE = 1", f"FEE = {fee}"))
        runpy.run_path(str(tmp_path / "app.py"))
    assert len(set(capsys.readouterr().out.split())) == 4


@pytest.mark.slow
def test_a_release_is_one_build_in_any_directory_and_process(tmp_path):
    def run(seed, source):
        path = tmp_path / seed / "app.py"
        path.parent.mkdir()
        path.write_text(source)
        return run_process(
            [sys.executable, path], env={**os.environ, "PYTHONHASHSEED": seed}, text=False
        ).stdout.split()

    builds = run("1", PROGRAM)
    assert builds == run("2", PROGRAM)
    assert len({*builds, *run("3", PROGRAM.replace("FEE = 1", "FEE = 2"))}) == 4
