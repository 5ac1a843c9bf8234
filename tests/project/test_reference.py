"""The generated pages of docs/reference/ are up to date and complete."""

import re
from dataclasses import fields

import click
import pytest

from fencepost import Ending, Node, SqliteMachine, SyncClient, SyncLog, guards
from fencepost.cli.explanations import EXPLANATIONS
from fencepost.cli.root import fencepost as root
from fencepost.transport.wire.codec import Ping

from . import facts, python_reference, reference, state_diagram

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def pages() -> dict[str, str]:
    return reference.pages()


def test_the_pages_are_up_to_date(pages: dict[str, str]) -> None:
    written = {page.name: page.read_text(encoding="utf-8") for page in reference.FOLDER.iterdir()}
    generated = {name: text for name, text in written.items() if text.startswith(reference.NOTICE)}
    assert generated == pages, "run: python -m tests.project.reference"


def test_fields_that_a_type_checker_sees_differently_are_listed(pages: dict[str, str]) -> None:
    section = pages["python.md"].partition("### Ending\n")[2].partition("###")[0]
    assert [field.name for field in fields(Ending) if f"- `{field.name}: " not in section] == []


def test_the_state_diagram_is_up_to_date() -> None:
    assert state_diagram.PAGE.read_text(encoding="utf-8") == state_diagram.page(), "run: make fix"


def test_a_removed_transition_changes_the_state_diagram(monkeypatch: pytest.MonkeyPatch) -> None:
    assert "dead --> committed: redrive" in state_diagram.page()
    monkeypatch.delitem(state_diagram.TRANSITIONS, state_diagram.Trigger.REDRIVE)
    assert "dead --> committed" not in state_diagram.page()


def test_a_changed_limit_changes_the_page(pages: dict[str, str], monkeypatch: pytest.MonkeyPatch) -> None:
    assert "12,345" not in pages["limits.md"]
    monkeypatch.setattr("fencepost.outbox.service.admission.UNDEFINED_NAMES_MAX", 12_345)
    assert "12,345" in "".join(reference._limits())


def test_a_setting_shared_by_several_resource_kinds_is_listed_once(pages: dict[str, str]) -> None:
    page = pages["configuration.md"].partition("## [sources.NAME]")[0]  # Sources have their own table.
    assert page.count("| `on_dead` |") == page.count("| `url_env` |") == 1


def test_the_reference_describes_exactly_the_json_document_types_that_are_printed() -> None:
    # The renderer itself prints the document types Error and Notice, so `reference.kinds()` does not find them.
    assert set(reference.kinds()) | {"Error", "Notice"} == set(facts.KINDS)


def test_reference_lists_every_cli_command(pages: dict[str, str]) -> None:
    page = pages["cli.md"]
    paths = [path for path, _ in reference.commands(root)]
    assert len(paths) > 10
    assert [path for path in paths if f"## {path}\n" not in page] == []


def test_reference_lists_every_error_code(pages: dict[str, str]) -> None:
    assert set(re.findall(r"^(?:## |\| `)([A-Z_]{4,})\b", pages["errors.md"], re.MULTILINE)) == set(EXPLANATIONS)


def test_every_public_name_and_method_has_a_docstring() -> None:
    assert list(python_reference.undocumented()) == []


def test_a_generated_docstring_does_not_count(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("fencepost.plugin.__all__", ["Ping"])
    monkeypatch.setattr("fencepost.plugin.Ping", Ping, raising=False)
    assert Ping.__doc__, "NamedTuple makes one"
    assert list(python_reference.undocumented()) == ["fencepost.plugin.Ping"]


def test_a_public_name_without_a_task_stops_the_python_page(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("fencepost.guards.__all__", [*guards.__all__, "Ping"])
    monkeypatch.setattr("fencepost.guards.Ping", Ping, raising=False)
    with pytest.raises(ValueError, match=r"fencepost\.guards\.Ping"):
        list(python_reference.sections())


def test_a_task_with_a_name_that_is_not_public_stops_the_python_page(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("fencepost.guards.__all__", [name for name in guards.__all__ if name != "etcd_token"])
    with pytest.raises(ValueError, match="etcd_token"):
        list(python_reference.sections())


def test_python_page_has_inherited_methods_and_no_internal_ones(pages: dict[str, str]) -> None:
    page = pages["python.md"]
    assert all(f"#### {name}\n" in page for name in ("Client.submit", "Client.status"))
    assert re.search(r"As in \[`Client`\]\(#client\): .*`status`", page.partition("### SyncClient\n")[2])
    assert "Outbox.bind" not in page
    assert "Effect.described" not in page


def test_python_page_names_every_promised_member(pages: dict[str, str]) -> None:
    entries = re.split(r"^### ", pages["python.md"], flags=re.MULTILINE)
    for cls in (SyncClient, SyncLog, SqliteMachine, Node):
        entry = next(each for each in entries if each.startswith(f"{cls.__name__}\n"))
        members = set(python_reference._members(cls)) - {"__init__", "ask", "ask_all"}
        assert [name for name in members if not re.search(rf"[`.]{name}[`:\n ]", entry)] == []


def test_cli_page_names_every_option_under_its_command(pages: dict[str, str]) -> None:
    for path, command in reference.commands(root):
        section = pages["cli.md"].partition(f"## {path}\n")[2].partition("\n## ")[0]
        own = [each for each in command.params if isinstance(each, click.Option) and not reference._is_shared(each)]
        assert [each.opts for each in own if not re.search(rf"[` ]{each.opts[-1]}[` ]", section)] == [], path
