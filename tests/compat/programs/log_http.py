"""A log that needs no program, with a delivery from TOML, used over HTTP."""

import json
import os
import shlex
import sqlite3
import subprocess
import tempfile
import time
import urllib.error
import urllib.request
from contextlib import closing
from pathlib import Path

FP = shlex.split(os.environ.get("FP") or "fencepost")
VIEWS = """
[deliveries]
amounts = {resource = "views", effect = "add", prefix = "account-", start = "first", format = "json"}

[resources.views]
kind = "sqlite"
path = "views.db"
schema = "CREATE TABLE IF NOT EXISTS amounts (account, version, cents)"
effects.add.sql = "INSERT INTO amounts VALUES (:stream, :version, :data.cents)"
"""
ADA, BOB = "account-ada", "account-bob"


def equal(found, wanted):
    assert found == wanted, f"{found!r}, not {wanted!r}"


def fp(line):
    done = subprocess.run(
        [*FP, *line.split(), "-o", "json"], stdin=subprocess.DEVNULL, capture_output=True, timeout=180
    )
    assert done.returncode == 0, f"fencepost {line}: exit code {done.returncode}"
    with Path(os.environ.get("COMPAT_SAID") or os.devnull).open("ab") as said:
        said.write(done.stdout)


def opened(status, path, body=None, **headers):
    named = {name.replace("_", "-"): value for name, value in headers.items()} | {"Content-Type": "application/json"}
    data = None if body is None else json.dumps(body).encode()
    request = urllib.request.Request(f"http://127.0.0.1:26701/v1{path}", data, named)
    try:
        answer = urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request, timeout=60)
    except urllib.error.HTTPError as error:
        answer = error
    assert answer.status == status, f"{path}: status {answer.status}, not {status}"
    return answer


def ask(status, path, body=None, **headers):
    with opened(status, path, body, **headers) as answer:
        return json.load(answer)


def has_amounts(*rows):
    end = time.monotonic() + 60
    with closing(sqlite3.connect("views.db", timeout=30)) as db:
        while (found := db.execute("SELECT * FROM amounts ORDER BY 1, 2").fetchall()) != [*rows]:
            assert time.monotonic() < end, f"the projection has {found}"
            time.sleep(0.05)


def use():
    equal(ask(200, "/records", {"stream": ADA, "data": {"cents": 500}}), {"offset": 1, "replayed": False})
    records = [{"stream": ADA, "data": {"cents": -200}}, {"stream": BOB, "data": {"cents": 200}}]
    transfer = {"expected": {ADA: 1, BOB: 0}, "records": records}
    for replayed in (False, True):
        equal(ask(200, "/records", transfer, Idempotency_Key="transfer"), {"offset": 3, "replayed": replayed})
    equal(ask(409, "/records", transfer)["code"], "OFFSET_CONFLICT")
    ask(422, "/records", {"data": 1}, Idempotency_Key="transfer")
    ask(200, "/records", {"base64": "AP8=", "expected": 3})
    equal(ask(200, "/records?backwards=true&limit=1")["records"][0]["base64"], "AP8=")
    page = ask(200, f"/records?stream={ADA}&limit=1")
    equal((page["last"], page["next"], page["records"][0]["data"]), (2, 2, {"cents": 500}))
    position = page["records"][0]["position"]
    with opened(200, f"/records?stream={ADA}", Accept="text/event-stream", Last_Event_ID=position) as events:
        equal(json.loads(next(line for line in events if line.startswith(b"data:"))[5:])["version"], 2)
    equal(ask(200, "/cursors/billing/save", {"position": position, "stream": ADA})["offset"], 1)
    equal([each["offset"] for each in ask(200, f"/records?stream={ADA}&cursor=billing")["records"]], [2])
    equal(ask(200, "/log")["cursors"], {"billing": 1})
    ask(200, "/cursors/billing/delete", {})
    has_amounts((ADA, 1, 500), (ADA, 2, -200), (BOB, 1, 200))
    ask(200, "/resources/views/pause", {})
    ask(200, "/deliveries/amounts/rebuild", {"start": 3})
    ask(200, "/resources/views/resume", {})
    has_amounts((ADA, 1, 500), (ADA, 2, -200), (BOB, 1, 200), (BOB, 1, 200))
    ask(200, "/log/truncate", {"before": 2})
    equal(ask(410, "/records?start=1")["first"], 2)


def main():
    Path("views.toml").write_text(VIEWS)
    fp("cluster init --log --http --nodes n1=127.0.0.1:26501 --out . --resources views.toml")
    with subprocess.Popen([*FP, "node", "start", "--config", "n1.toml"], stdout=subprocess.DEVNULL) as node:
        try:
            fp("wait --for ready")
            use()
        finally:
            node.terminate()


with tempfile.TemporaryDirectory() as folder:
    os.chdir(folder)
    try:
        main()
    except Exception as error:
        print(f"{type(error).__name__}: {error}".splitlines()[0])
        raise SystemExit(1) from error
    finally:
        os.chdir("..")
