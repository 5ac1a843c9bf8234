"""An in-memory S3 server for tests, on a free local port."""

import sys
from http.client import HTTPConnection
from pathlib import Path

import pytest

from fencepost.jepsen.rigs.servers import Server

from .program import shared

PROGRAM = Path(__file__).with_name("s3_program.py")


class S3Server(Server):
    """A server with a single bucket, named ``bucket``. It does not check request signatures."""

    @property
    def endpoint(self) -> str:
        return f"http://127.0.0.1:{self.port}"

    def command(self):
        return ["env", f"MOTO_S3_CUSTOM_ENDPOINTS={self.endpoint}", sys.executable, str(PROGRAM), str(self.port)]

    def call(self, method: str, path: str, body: bytes = b"") -> tuple[int, bytes]:
        connection = HTTPConnection("127.0.0.1", self.port, timeout=30)
        try:
            # Objects are private, so a request needs an Authorization header, though its signature is not checked.
            scope = "key/20260101/us-east-1/s3/aws4_request"
            named = {"Authorization": f"AWS4-HMAC-SHA256 Credential={scope}, SignedHeaders=host, Signature=0"}
            connection.request(method, path, body, named)
            answer = connection.getresponse()
            return answer.status, answer.read()
        finally:
            connection.close()


@pytest.fixture(scope="session")
def s3_server(pytestconfig) -> S3Server:
    return shared(S3Server, pytestconfig)


@pytest.fixture
def s3(s3_server: S3Server) -> S3Server:
    """The server with an empty bucket."""
    s3_server.call("POST", "/moto-api/reset")
    s3_server.call("PUT", "/bucket")
    return s3_server
