"""What holds for every registered kind of resource, and for kinds from other packages."""

import ast
import os
import re
import sys
from dataclasses import replace
from pathlib import Path

import pytest

from fencepost import Command, ConfigurationError
from fencepost.base.settings import settings_of
from fencepost.jepsen.rigs.nodes import LocalCluster
from fencepost.resources.registry import built_in_kinds, find_kind
from fencepost.server.config.definitions import check_definitions, make_resources
from fencepost.server.config.settings import definitions_digest

from ..processes import run_process
from ..project.documents import blocks
from ..project.tree import FOLDERS, ROOT
from .config_helpers import GOOD, LEDGER, problems, read
from .plugin_helpers import LETTERS, PAGES, SPOOL, install

__all__ = ["install"]

KINDS = built_in_kinds()


def test_definitions_digests_equal_those_of_the_previous_version(tmp_path):
    found = read(tmp_path, GOOD + Path(__file__).with_name("digests.toml").read_text(encoding="utf-8"))
    digests = [definitions_digest(replace(found, resources={"r": each})) for each in found.resources.values()]
    assert digests == list(found.resources)
    assert len(digests) == 14


@pytest.mark.parametrize("kind", KINDS)
def test_each_kind_has_a_manual_page_and_contract_tests(kind, tmp_path):
    sample = read(tmp_path, GOOD + next(blocks(PAGES / f"{kind}.md", ROOT)).text)
    assert {each.kind for each in sample.resources.values()} == {kind}
    assert check_definitions(sample)[0] == []
    assert f"({kind}.md)" in (PAGES / "README.md").read_text()
    suites = [
        f"{path.parent.name} {path.stem} {name}".lower()
        for path in (ROOT / "tests" / "resources").rglob("test_*.py")
        for name in re.findall(r"^class (Test\w+)\((?:Fenced|Keyed)Contract\)", path.read_text(), re.MULTILINE)
    ]
    assert any(kind in suite for suite in suites) or (ROOT / "tests/resources" / kind / "test_contract.py").exists()


@pytest.mark.parametrize("kind", KINDS)
def test_a_wrong_value_of_any_setting_is_reported_with_its_line(kind, tmp_path):
    registration = find_kind(kind)
    keys = [*settings_of(registration), *(f"effects.e.{key}" for key in settings_of(registration.effect_type))]
    text = f'{GOOD}[resources.r]\nkind = "{kind}"\n'
    found = "\n".join(problems(tmp_path, text + "".join(f"{key} = 1.5\n" for key in keys)))
    for line, key in enumerate(keys, text.count("\n") + 1):
        assert f"n1.toml:{line}: resources.r.{key}: 1.5 " in found


def asks_for_a_kind(node):
    def names(tree):
        return {each.value for each in ast.walk(tree) if isinstance(each, ast.Constant)} & set(KINDS)

    match node:
        case ast.Compare() | ast.Match():
            return bool(names(node)) and "kind" in ast.unparse(node)
        case ast.Dict(keys=items) | ast.Tuple(elts=items) | ast.List(elts=items) | ast.Set(elts=items):
            return sum(getattr(each, "value", None) in KINDS for each in items) > 1
        case ast.Call(func=ast.Name(id="isinstance"), args=[_, classes]):
            return re.search(f"({'|'.join(KINDS)})(Resource|Effect)", ast.unparse(classes), re.IGNORECASE)
        case ast.ImportFrom(module=str(module)):
            return re.search(rf"\b({'|'.join(KINDS)})\.settings$", module)
    return False


@pytest.mark.slow
def test_no_code_branches_on_resource_kind():
    planted = "r.kind == 's3'; {'redis': 1, 'file': 2}; isinstance(r, HttpResource); from .s3.settings import Settings"
    assert len(list(filter(asks_for_a_kind, ast.walk(ast.parse(planted))))) == 4
    assert not [
        f"{path}:{node.lineno}"
        for folder in {*FOLDERS, "resources/common"} - {"resources", "testing", "jepsen"}
        for path in (ROOT / folder).rglob("*.py")
        # These two files branch on the database of a guard or a source, which is not a resource kind.
        if path not in (ROOT / "cli/commands/scopes/scope.py", ROOT / "sources/settings.py")
        and path != ROOT / "application/resources.py"  # ``Outbox.sqlite`` adds a resource of that kind.
        for node in filter(asks_for_a_kind, ast.walk(ast.parse(path.read_text())))
    ]


@pytest.mark.slow
def test_only_the_kinds_in_use_are_imported(tmp_path):
    program = (
        "import pathlib, sys; from fencepost.server.config.file import load; "
        "load(pathlib.Path(sys.argv[1])); print(*sys.modules)"
    )
    path = read(tmp_path, GOOD + LEDGER).source
    modules = run_process([sys.executable, "-P", "-c", program, path]).stdout.split()
    assert [kind for kind in KINDS if f"fencepost.resources.{kind}" in modules] == ["sqlite"]


@pytest.mark.slow
@pytest.mark.servers
async def test_a_plugin_runs_on_a_real_node(install, tmp_path):
    site = install(SPOOL)
    async with LocalCluster(tmp_path / "cluster", nodes=["n1"], definitions=LETTERS) as cluster:
        cluster.environment["PYTHONPATH"] += f"{os.pathsep}{site}"
        cluster.start()
        status = (await cluster.ready())["resources"]["letters"]
        async with cluster.client() as client:
            answer = await client.submit(Command("a", "letters", "greet", "", b'{"name":"Ada"}'))
    assert (status["kind"], status["guarantee"], answer.state) == ("spool", "keyed", "succeeded")
    assert [path.read_text() for path in (cluster.folder / "letters").iterdir()] == ["Hello, Ada\n"]


def test_plugin_definitions_are_validated_and_included_in_the_digest(install, tmp_path):
    install(SPOOL)
    good, bad = (read(tmp_path, GOOD + text) for text in (LETTERS, LETTERS.replace("}", "")))
    assert check_definitions(good) == ([], [])
    assert check_definitions(bad)[0][0].startswith("resources.letters.effects.greet.text: ")
    assert definitions_digest(good) != definitions_digest(bad)
    assert "did you mean 'spool'?" in problems(tmp_path, GOOD + LETTERS.replace("spool", "spol"))[0]


@pytest.mark.parametrize(
    ("old", "new", "says"),
    [
        ("import os", "import absent_driver", "No module named 'absent_driver'"),
        ("(plugin.ResourceSettings)", "", "must be a subclass of"),
        ("def make", "def build", "must define make"),
        ('"spool"', '"other"', "must set kind = 'spool'"),
        ("@dataclass(frozen=True)", "", "effect_type must be a dataclass"),
        ("@dataclass(frozen=True, kw_only=True)", "", "must be decorated"),
    ],
)
def test_a_broken_plugin_is_explained(install, tmp_path, old, new, says):
    install(SPOOL.replace(old, new))
    (line,) = problems(tmp_path, GOOD + LETTERS)
    assert "cannot load kind 'spool' from spool_one:Settings (package spool_one)" in line
    assert says in line


def test_a_plugin_that_raises_is_named(install, tmp_path):
    install(SPOOL.replace("return Spool", "return Typo"))
    with pytest.raises(ConfigurationError, match="resource 'letters': kind 'spool' raised NameError"):
        make_resources(read(tmp_path, GOOD + LETTERS), {})


def test_a_plugin_cannot_take_the_name_of_another_kind(install, tmp_path):
    install(SPOOL)
    install(SPOOL, "spool_two")
    install("1 / 0", "impostor", "sqlite")
    assert "keep only one installed" in problems(tmp_path, GOOD + LETTERS)[0]
    assert read(tmp_path, GOOD + LEDGER).resources["ledger"].kind == "sqlite"
