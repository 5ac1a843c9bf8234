"""Which calls a worker accepts."""

import io
import json
import time
from contextlib import closing
from pathlib import Path

import pytest

from fencepost import ConfigurationError, Worker
from fencepost.application.worker.app import FILE_VARIABLE
from fencepost.outbox.resource import AttemptStatus
from fencepost.resources.service import protocol
from fencepost.server.process import accepted_secrets

from .processes import SECRET
from .serving import documented_call, execute, leader, outbox_of, served

NEW = "the-secret-that-replaces-it"


def post(body: bytes, *, signed: bytes | None = None, secret: str | None = SECRET, **environ: str) -> tuple[str, str]:
    """Call a worker and return the HTTP status and outcome. Asserts that the handler ran exactly for ``done``."""
    statuses, calls = [], []
    request = {"REQUEST_METHOD": "POST", "CONTENT_LENGTH": str(len(body)), "wsgi.input": io.BytesIO(body)}
    request["HTTP_FENCEPOST_SIGNATURE"] = protocol.signatures([SECRET], signed or body)[0]
    with closing(Worker(outbox_of(lambda *_: calls.append(1)), secret=secret, allow_unsigned=True)) as worker:
        (reply,) = worker.wsgi()(request | environ, lambda status, _: statuses.append(status))
    outcome = json.loads(reply)["outcome"]
    assert bool(calls) == (outcome == "done")
    return statuses[0][:3], outcome


def test_a_worker_runs_only_calls_that_are_signed_and_recent() -> None:
    call, refused = documented_call(), ("401", "not_attempted")
    assert post(call) == ("200", "done")
    assert post(call.replace(b"500", b"900"), signed=call) == refused
    assert post(call, HTTP_FENCEPOST_SIGNATURE="") == post(call, HTTP_FENCEPOST_SIGNATURE="é,") == refused
    for skew in (-2 * protocol.CLOCK_SKEW_MAX_S, 2 * protocol.CLOCK_SKEW_MAX_S):
        assert post(documented_call(time=int(time.time()) + skew)) == refused


def test_malformed_calls_are_refused() -> None:
    for body in (b"", b"\xff", documented_call(command=None), documented_call(action="dance")):
        assert post(body) == ("400", "not_attempted")
    assert post(documented_call(), REQUEST_METHOD="PUT") == ("405", "not_attempted")
    assert post(b" " * (protocol.CALL_BYTES_MAX + 1), signed=b"-") == ("413", "not_attempted")


def test_worker_without_secret_refuses_browsers() -> None:
    assert post(documented_call(), secret="") == ("200", "done")
    assert post(documented_call(), secret="", HTTP_ORIGIN="null") == ("403", "not_attempted")


@pytest.mark.parametrize("secret", ["", " ", "short", f"{SECRET},short"])
def test_app_needs_a_usable_secret(secret: str) -> None:
    with pytest.raises(ConfigurationError, match="secret"):
        Worker(outbox_of(lambda *_: None), secret=secret)


async def test_the_workers_secret_can_be_rotated_without_a_restart(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(accepted_secrets, "REREAD_S", 0)
    file = tmp_path / "secret"
    file.write_text(f"{SECRET}\r\n", encoding="utf-8-sig")
    monkeypatch.setenv(FILE_VARIABLE, str(file))
    with closing(Worker(outbox_of(lambda *_: None))) as worker:
        async with (
            served(worker.asgi()) as url,
            leader(url) as old,
            leader(url, secrets=[NEW]) as new,
            leader(url, secrets=[SECRET, NEW]) as both,
        ):

            async def statuses() -> list[AttemptStatus]:
                return [(await execute(each)).status for each in (old, new, both)]

            done, waits = AttemptStatus.SUCCEEDED, AttemptStatus.NOT_ATTEMPTED
            assert await statuses() == [done, waits, done]
            file.write_text(f"{SECRET}\n{NEW}\n")
            assert await statuses() == [done, done, done]
            file.write_text(NEW)
            assert await statuses() == [waits, done, done]
            file.write_text("")
            assert await statuses() == [waits, done, done]
