"""A configured node executes commands on file, S3 and HTTP resources."""

from pathlib import Path

import pytest

from ..in_process import configured
from ..resources.s3_subjects import S3Subject
from ..servers.http_api import HttpApi, http_api, http_api_server
from ..servers.s3 import S3Server, s3, s3_server
from ..servers.scripted import scripted
from .server_resources_helpers import submit_all

__all__ = ["http_api", "http_api_server", "s3", "s3_server", "scripted"]

pytestmark = [pytest.mark.slow, pytest.mark.servers]

OPERATIONS = [f"op{index}" for index in range(100)]


async def test_node_executes_commands_on_a_file_resource(tmp_path: Path) -> None:
    resource = """[resources.ledger]
kind = "file"
path = "files"
effects.credit.steps = [["append", "{account}.lines", "{operation_id}"]]
"""
    status = await submit_all(configured(tmp_path, resource))
    assert (status["kind"], status["guarantee"]) == ("file", "fenced")
    assert sorted((tmp_path / "files" / "a.lines").read_text().split()) == sorted(OPERATIONS)


async def test_node_executes_commands_on_an_s3_resource(
    tmp_path: Path, s3: S3Server, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("AWS_ACCESS_KEY_ID", "key")
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", "secret")
    resource = f"""[resources.ledger]
kind = "s3"
bucket = "bucket"
endpoint = "{s3.endpoint}"
effects.credit.steps = [["append", "entries", "{{operation_id}}"], ["add", "{{account}}", "{{cents}}"]]
"""
    status = await submit_all(configured(tmp_path, resource))
    assert (status["kind"], status["guarantee"]) == ("s3", "fenced")
    values = S3Subject(s3).values()
    assert (sorted(values["entries"]), values["a"]) == (sorted(OPERATIONS), 100)


async def test_node_executes_commands_on_an_http_resource(
    tmp_path: Path, http_api: HttpApi, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("API_TOKEN", "Bearer s3cret")
    resource = f"""[resources.ledger]
kind = "http"
guarantee = "keyed"
url = "{http_api.url}"
authorization_env = "API_TOKEN"
effects.credit.path = "/credits"
"""
    status = await submit_all(configured(tmp_path, resource))
    assert (status["kind"], status["guarantee"]) == ("http", "keyed")
    assert sorted(http_api.rows("effects")) == sorted(OPERATIONS)
    assert {headers["Authorization"] for _, headers in http_api.rows("requests")} == {"Bearer s3cret"}


async def test_a_node_outlasts_server_errors_and_reads_409_as_configured(tmp_path, scripted):
    errors = [500] * 15
    scripted.answer = lambda got: (errors.pop() if errors and got.path == "/op0" else 409, {}, b"")
    resource = f"""[resources.ledger]
kind = "http"
guarantee = "keyed"
url = "{scripted.url}"
conflict = "succeeded"
concurrency = 2
backoff = "1ms"
backoff_max = "2ms"
effects.credit.path = "/{{operation_id}}"
"""
    await submit_all(configured(tmp_path, resource))
    assert [each.path for each in scripted.requests].count("/op0") == 16
