"""Configuration of file, S3 and HTTP resources: defaults, mistakes, and keeping secrets out of messages."""

import re
from pathlib import Path

import pytest

from fencepost.base.errors import ConfigurationError
from fencepost.outbox.resource import Guarantee
from fencepost.resources.file.adapter import FileResource
from fencepost.resources.http.adapter import HttpResource
from fencepost.resources.s3.adapter import S3Resource
from fencepost.server.config.definitions import check_definitions, make_resources
from fencepost.server.config.settings import definitions_digest

from .config_helpers import GOOD, problems, read

FILE = """\
[resources.files]
kind = "file"
path = "files"
[resources.files.effects.put]
steps = [["write", "{account}", "{cents}"], ["append", "log"]]
"""
S3 = """\
[resources.objects]
kind = "s3"
bucket = "shop"
[resources.objects.effects.put]
steps = [["add", "balance:{account}", "{cents}"]]
"""
HTTP = """\
[resources.api]
kind = "http"
guarantee = "keyed"
url = "https://api.example.com/v1"
authorization_env = "API_TOKEN"
[resources.api.effects.charge]
path = "/accounts/{account}/charges"
query = "/operations/{operation_id}"
"""
SECRETS = {"AWS_ACCESS_KEY_ID": "AKID", "AWS_SECRET_ACCESS_KEY": "hunter2", "API_TOKEN": "Bearer hunter2"}


def test_a_minimal_resource_of_each_kind_loads_with_defaults(tmp_path: Path) -> None:
    found = read(tmp_path, GOOD + FILE + S3 + HTTP).resources
    files, objects, api = found["files"], found["objects"], found["api"]
    assert files.kind == "file"
    assert (files.path, files.guarantee, files.kept) == (tmp_path / "files", Guarantee.FENCED, 1024)
    assert files.effects["put"].steps == (("write", "{account}", "{cents}"), ("append", "log"))
    assert objects.kind == "s3"
    assert (objects.guarantee, objects.access_key_env) == (Guarantee.FENCED, "AWS_ACCESS_KEY_ID")
    assert api.kind == "http"
    assert (api.guarantee, api.horizon_ns, api.effects["charge"].method) == (
        Guarantee.KEYED,
        23 * 3600 * 10**9,
        "POST",
    )


def test_resources_are_built_without_showing_secrets(tmp_path: Path) -> None:
    configuration = read(tmp_path, GOOD + FILE + S3 + HTTP)
    made = make_resources(configuration, SECRETS)
    assert isinstance(made["files"], FileResource)
    assert isinstance(made["objects"], S3Resource)
    assert isinstance(made["api"], HttpResource)
    assert made["api"].effects == frozenset({"charge"})
    for variable in SECRETS:
        with pytest.raises(ConfigurationError, match=f"{variable} is not set") as error:
            make_resources(configuration, {name: value for name, value in SECRETS.items() if name != variable})
        assert "hunter2" not in str(error.value.as_dict())


@pytest.mark.parametrize(
    ("text", "says"),
    [
        (
            FILE.replace("steps", "stepps", 1),
            ["put.stepps: unknown key; did you mean 'steps'?", "put.steps: missing: "],
        ),
        (
            FILE.replace('[["write", "{account}", "{cents}"], ["append", "log"]]', '"write"'),
            ['put.steps: "write" is not a list of'],
        ),
        (FILE.replace('"{cents}"', "5"), ["put.steps: 5 is not a string; write every word of a step in quotes"]),
        (
            FILE.replace('path = "files"', 'path = "files"\nkept = 100'),
            ["files.kept: 100 is less than batch_limit, 256"],
        ),
        (FILE.split("[resources.files.effects")[0], ["files.effects: no effect; add [resources.files.effects.NAME]"]),
        (
            S3.replace("bucket =", "buket ="),
            ["objects.bucket: missing: ", "objects.buket: unknown key; did you mean 'bucket'?"],
        ),
        (
            S3.replace('"shop"', '"shop"\nendpoint = "htps://x"'),
            ["endpoint: must begin with https://; did you mean 'https'?"],
        ),
        (
            S3.replace('"shop"', '"shop"\nendpoint = "https://x/y"'),
            ["objects.endpoint: must end with its host or port"],
        ),
        (
            S3.replace('"shop"', '"shop"\nobject_max = "1KiB"'),
            ['objects.object_max: "1KiB" is not from 64KiB to 32MiB'],
        ),
        (HTTP.replace("https://", "https://me:hunter2@"), ["api.url: holds a user or a password"]),
        (HTTP.replace("/v1", "/v1#a"), ["api.url: must end with its path or query"]),
        (HTTP.replace("url =", 'url_env = "U"\nurl ='), ["api.url: set either url or url_env"]),
        (HTTP + 'headers.authorization = "hunter2"', ["charge.headers: authorization is a secret"]),
        (HTTP + 'headers.idempotency-key = "1"', ["charge.headers: idempotency-key already carries the operation id"]),
        (HTTP + 'headers.Content-Length = "1"', ["charge.headers: Content-Length is set by fencepost"]),
        (HTTP + 'headers.A = "hunter2\\nB: 1"', ["charge.headers: the value of A contains a line break"]),
        (HTTP + "headers.A = 2", ["charge.headers: the value of A must be in quotes"]),
        (
            HTTP.replace("url =", 'headers_env.A = "hunter2!"\nurl ='),
            ["api.headers_env: the value of A is not the name"],
        ),
        (HTTP.replace("url =", 'forward_proxy = "http://a:hunter2@b"\nurl ='), ["api.forward_proxy: holds a user"]),
        (
            HTTP.replace("query", 'method = "PSOT"\nquery'),
            ["charge.method: \"PSOT\" is not one of POST, PUT, PATCH, DELETE; did you mean 'POST'?"],
        ),
        (HTTP.replace("url =", "ulr ="), ["api.ulr: unknown key; did you mean 'url'?", "api.url: missing: "]),
    ],
)
def test_each_mistake_has_its_message(tmp_path: Path, text: str, says: list[str]) -> None:
    found = problems(tmp_path, GOOD + text)
    assert len(found) == len(says), found
    for sentence in says:
        assert any(sentence in line for line in found), (sentence, found)
    assert not any("hunter2" in line for line in found)


@pytest.mark.parametrize(
    ("text", "problem"),
    [
        (
            FILE.replace('"append", "log"', '"append", "../log"'),
            r"files\.effects\.put\.steps: .*leads out of the folder",
        ),
        (FILE.replace('"append"', '"prepend"'), r"files\.effects\.put\.steps: .*not one of write, append"),
        (S3.replace('"add"', '"increase"'), r"objects\.effects\.put\.steps: .*not one of set, append, add"),
        (HTTP.replace('"/accounts', '"accounts'), r"api\.effects\.charge: .*is not a path such as"),
    ],
)
def test_invalid_effects_are_found_offline(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, text: str, problem: str
) -> None:
    for name, value in SECRETS.items():
        monkeypatch.setenv(name, value)
    found, _ = check_definitions(read(tmp_path, GOOD + text))
    assert len(found) == 1
    assert re.search(problem, found[0])


def test_environment_dependent_problems_are_warnings(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    for name in SECRETS:
        monkeypatch.delenv(name, raising=False)
    text = FILE.replace('"files"', '"away/files"') + S3 + HTTP.replace("https://", "http://")
    found, warnings = check_definitions(read(tmp_path, GOOD + text))
    assert found == []
    assert [line.partition(": ")[0] for line in warnings] == [
        "resources.files.path",
        "resources.objects",
        "resources.api.url",
        "resources.api",
    ]


@pytest.mark.parametrize(
    ("before", "after", "same"),
    [
        ('path = "files"', 'path = "elsewhere"', True),
        ('"append", "log"', '"append", "lines"', False),
        ('"add"', '"set"', False),
        ('path = "/accounts', 'path = "/users', False),
        ('url = "https://api', 'horizon = "1h"\nurl = "https://api', False),
        ('url = "https://api', 'concurrency = 3\nurl = "https://api', True),
    ],
)
def test_digest_covers_effect_definitions(tmp_path: Path, before: str, after: str, same: bool) -> None:
    text = GOOD + FILE + S3 + HTTP
    assert before in text
    one = definitions_digest(read(tmp_path, text))
    other = definitions_digest(read(tmp_path, text.replace(before, after)))
    assert (one == other) is same
