"""A test HTTP API in a separate process, which keeps its idempotency keys in a folder."""

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from fencepost.jepsen.rigs.cluster.api_server import ApiServer

from .program import running


class HttpApi(ApiServer):
    program = Path(__file__).with_name("http_api_program.py")

    def forget(self) -> None:
        """Forget all idempotency keys."""
        self.log_path.unlink(missing_ok=True)

    def rows(self, name: str) -> list[Any]:
        """Read one of the API's records. ``effects`` lists the applied operation ids in order.

        ``requests`` lists the path and headers of each request.
        """
        path = self.folder / name
        return [json.loads(line) for line in path.read_text().splitlines()] if path.exists() else []

    def says(self, status: int, body: Any) -> None:
        """Set the answer to every query about an operation."""
        (self.folder / "says").write_text(json.dumps([status, body]))


@pytest.fixture(scope="module")
def http_api_server() -> Iterator[HttpApi]:
    with running(HttpApi) as api:
        yield api


@pytest.fixture
def http_api(http_api_server: HttpApi) -> HttpApi:
    """The running API, emptied."""
    api = http_api_server
    for path in api.folder.iterdir():
        path.unlink()
    if api.process is None or api.process.poll() is not None:
        api.start_blocking()
    return api
