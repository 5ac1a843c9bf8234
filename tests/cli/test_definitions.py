"""``fencepost definitions``, and the commands that read its file."""

import sys
from pathlib import Path

import pytest

from fencepost.server.config.definitions import make_definitions
from fencepost.server.config.extensions import Extensions
from fencepost.server.config.file import load
from fencepost.server.config.settings import definitions_digest

from .running import run

SHOP = """
from fencepost import EffectContext, OnEnd, Outbox, Retry

print("loading")
outbox = Outbox()
outbox.source("app", url_env="DATABASE_URL", poll_s=0.5)
outbox.handlers("books.eu", guarantee="fenced")
outbox.handlers("mail", guarantee="naked", allow_duplicates=True, rate="7/m", required=False, activation_timeout_s=5)
outbox.handlers(
    "payments", guarantee="keyed", horizon=3600, concurrency=4, retry=Retry(max_attempts=3, backoff_s=2),
    rate="30/s", burst=5, max_pending=1000, max_pending_bytes=1 << 20, on_dead="continue",
)

@outbox.effect(resource="books.eu")
def settle(context: EffectContext, ending: dict) -> None: ...

@outbox.effect(resource="mail", on_end=settle, on_end_in_lane=True)
def send(context: EffectContext, text: str) -> None: ...

@outbox.effect(
    resource="payments", retry=Retry(backoff_max_s=60), timeout_s=7, on_end=OnEnd("books.eu", "settle", ("dead",))
)
def charge(context: EffectContext, cents: int) -> None: ...
"""
DEFINITIONS = "definitions", "defined_shop:outbox", "--service", "http://127.0.0.1:7300"


@pytest.fixture(autouse=True)
def folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(sys, "path", list(sys.path))
    monkeypatch.delenv("DATABASE_URL", raising=False)
    Path("defined_shop.py").write_text(SHOP)
    yield
    sys.modules.pop("defined_shop", None)


def write(*more):
    result = run(*DEFINITIONS, *more)
    assert result.exit_code == 0, result.stderr
    Path("resources.toml").write_text(result.stdout)
    return result


def test_nodes_get_the_policies_that_the_outbox_would_have_in_process():
    write()
    flags = "--nodes", "n1=127.0.0.1:7001", "--out", "cluster", "--definitions", "resources.toml"
    assert run("cluster", "init", *flags).exit_code == 0
    assert "payments" not in Path("cluster/n1.toml").read_text()
    configuration, alone = load(Path("cluster/n1.toml")), load(Path("cluster/n1.toml"), overrides=[])
    outbox = sys.modules["defined_shop"].outbox
    alone.resources.clear()
    embedded = make_definitions(alone, outbox._add_to(Extensions(), alone))

    def policies(definitions):
        return {
            name: (
                each.retry,
                each.dispatch,
                each.activation,
                dict(each.on_end),
                each.resource.guarantee,
                each.resource.retry_horizon_ns,
            )
            for name, each in definitions.items()
        }

    assert policies(make_definitions(configuration, Extensions())) == policies(embedded)
    assert configuration.sources == outbox._source_settings()
    payments = configuration.resources["payments"]
    assert (payments.concurrency, payments.effects["charge"].timeout_ns) == (4, 7 * 10**9)


@pytest.mark.parametrize("url", ["sqlite:///ci.db", "postgres://shop:hunter2@db/shop"])
def test_output_does_not_depend_on_the_environment(url):
    assert run(*DEFINITIONS, DATABASE_URL=url).stdout == write().stdout


def test_check_names_each_difference_and_ignores_comments():
    text = write().stdout
    Path("resources.toml").write_text(text + "# A comment.\n")
    assert run(*DEFINITIONS, "--check", "resources.toml").exit_code == 0
    changed = text.replace("30/s", "9/s").replace("effects.send", "effects.post").replace("//127", "//a:hunter2@127")
    Path("resources.toml").write_text(changed)
    result = run(*DEFINITIONS, "--check", "resources.toml")
    assert result.exit_code == 8
    assert 'resources.payments.rate: the file has "9/s", and should have "30/s"' in result.stderr
    assert "effects.send: missing from the file" in result.stderr
    assert "effects.post: only in the file" in result.stderr
    assert "hunter2" not in result.stderr
    assert run(*DEFINITIONS, "--check", "absent.toml").exit_code == 8


def test_options_reach_the_resources_and_a_remote_service_gets_a_secret():
    write("--service", "https://workers.internal", "--batch-limit", "32", "--set", "books.eu.on_dead=block")
    books = load(Path("resources.toml"), or_shared=True).resources["books.eu"]
    assert (books.secret_env, books.batch_limit, books.on_dead_name) == ("FENCEPOST_WORKER_SECRET", 32, "block")


def test_a_database_gets_batches_only_by_name():
    more = """
outbox.database("db", connect=lambda: None)

@outbox.effect(resource="db")
async def book(context: EffectContext, cents: int, session: object) -> None: ...
"""
    Path("defined_shop.py").write_text(SHOP + more)

    def limits(*options):
        write("--batch-limit", "32", *options)
        resources = load(Path("resources.toml"), or_shared=True).resources
        return [resources[name].batch_limit for name in ("payments", "mail", "db")]

    assert limits() == [32, 1, 1]
    assert limits("--set", "db.batch_limit=2") == [32, 1, 2]


def test_what_workers_cannot_run_is_reported():
    more = """
outbox.sqlite("ledger", "ledger.db", effects={"credit": "SELECT 1"})
outbox.declare("put", resource="bucket", payload=dict, on_end=settle)
"""
    Path("defined_shop.py").write_text(SHOP + more)
    result = write()
    for text in ("cannot run the resource ledger", "on_end of bucket.put"):
        assert text in result.stdout
        assert text in result.stderr


@pytest.mark.parametrize(
    ("line", "flags", "message"),
    [
        ('outbox.source("old", url="postgresql://a:hunter2@db/shop")', (), "set url_env"),
        ("", ("--service", "https://a:hunter2@workers"), "holds a user or a password"),
        ("", ("--set", "payments.concurency=3"), "did you mean 'concurrency'"),
        ("", ("--set", "absent.concurrency=3"), "a resource of the outbox"),
    ],
)
def test_unusable_file_is_not_printed(line, flags, message):
    Path("defined_shop.py").write_text(SHOP + line)
    result = run(*DEFINITIONS, *flags)
    assert (result.exit_code, result.stdout) == (2, "")
    assert message in result.stderr
    assert "hunter2" not in result.stderr


def test_nodes_find_a_file_whose_name_has_any_character():
    Path("🛒.toml").write_text(write().stdout)
    assert (
        run("cluster", "init", "--nodes", "n1=127.0.0.1:7001", "--out", ".", "--definitions", "🛒.toml").exit_code == 0
    )
    assert "payments" in load(Path("n1.toml")).resources


@pytest.mark.parametrize("is_absolute", [False, True])
def test_nodes_find_the_definitions_after_both_files_are_installed_in_one_folder(tmp_path, is_absolute):
    shared, installed = Path("resources.toml"), tmp_path / "etc" / "fencepost"
    write()
    given = str(shared.absolute() if is_absolute else shared)
    assert run("cluster", "init", "--nodes=n1=127.0.0.1:7001", "--out=cluster", "--definitions", given).exit_code == 0
    Path("cluster/resources.toml").write_text("")
    assert "payments" in load(Path("cluster/n1.toml")).resources, "the file that is named comes first"

    installed.mkdir(parents=True)
    node = Path("cluster/n1.toml").rename(installed / "n1.toml")
    kept = shared.rename("kept")
    assert "node.definitions" in run("node", "check-config", str(node)).stderr
    kept.rename(installed / shared)
    assert "payments" in load(node).resources
    assert run("node", "check-config", str(node), "--set", "node.definitions=/typo/resources.toml").exit_code != 0


def test_source_init_and_check_config_read_the_shared_file():
    text = write().stdout
    assert run("source", "init", "app", "--config", "resources.toml", DATABASE_URL="sqlite:///a.db").exit_code == 0
    assert Path("a.db").exists()
    assert "DATABASE_URL is not set" in run("node", "check-config", "resources.toml").stderr
    digest = definitions_digest(load(Path("resources.toml"), or_shared=True))
    Path("resources.toml").write_text(text.replace('backoff_max = "1m"', 'backoff_max = "2m"'))
    assert definitions_digest(load(Path("resources.toml"), or_shared=True)) != digest
    Path("resources.toml").write_text(text.replace('effect = "settle"', 'effect = "setle"'))
    assert "did you mean 'settle'" in run("node", "check-config", "resources.toml").stderr


def test_out_replaces_the_file_in_one_step_and_an_error_leaves_it_alone():
    file, printed = Path("resources.toml"), run(*DEFINITIONS).stdout
    file.write_text("before")
    file.chmod(0o640)
    assert run(*DEFINITIONS, "--out", "resources.toml", "--set", "absent.concurrency=3").exit_code == 2
    with file.open() as opened_by_a_node:
        assert run(*DEFINITIONS, "--out", "resources.toml").stdout == "wrote resources.toml\n"
        assert opened_by_a_node.read() == "before"
    assert (file.read_text(), file.stat().st_mode & 0o777) == (printed, 0o640)
    assert run(*DEFINITIONS, "--out", "new.toml").exit_code == 0
    assert Path("new.toml").stat().st_mode == Path("defined_shop.py").stat().st_mode
