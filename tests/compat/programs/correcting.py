"""An export is checked, paid, corrected and stopped, and a cluster is restored with a hold."""

import csv
import json
import os
import shlex
import subprocess
import sys
import tempfile
import time
from contextlib import contextmanager
from pathlib import Path

from fencepost import EffectContext, Node, Outbox, Permanent, SyncClient

FP = shlex.split(os.environ.get("FP") or "fencepost")
PEER, CLIENT = "127.0.0.1:26501", "127.0.0.1:26601"
BULK = "submit bank pay --bulk --encoding cp1252 --map id=Reference --map cents=Betrag"
paid = []


def equal(found, wanted):
    assert found == wanted, f"{found!r}, not {wanted!r}"


def fp(line, code=0):
    words, variables = [*FP, *line.split(), "-o", "json"], os.environ | {"FENCEPOST_ENDPOINTS": CLIENT}
    done = subprocess.run(words, env=variables, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, timeout=180)
    assert done.returncode == code, f"fencepost {line}: exit code {done.returncode}"
    with Path(os.environ.get("COMPAT_SAID") or os.devnull).open("ab") as said:
        said.write(done.stdout)
    return json.loads(done.stdout)


def counts(summary, **wanted):
    equal({name: summary[name] for name in wanted}, wanted)


def pay(context: EffectContext, row: dict) -> int:
    if int(row["cents"]) < 0:
        raise Permanent("not positive")
    paid.append(f"{context.operation_id} {row['Name']} {row['cents']}")
    return int(row["cents"])


@contextmanager
def running(directory):
    outbox = Outbox()
    outbox.source("shop", path="shop.db")
    outbox.handlers("bank", guarantee="keyed")
    outbox.effect(resource="bank")(pay)
    single = Node.single(directory, outbox=outbox, address=PEER, create_tables=True)
    with single, SyncClient([CLIENT], timeout_s=90) as client:
        yield client


def export(name, *rows):
    Path(name).write_text("\n".join(["Reference;Name;Betrag", *rows, ""]), encoding="cp1252")


def results():
    rows = csv.DictReader(Path("results.csv").read_text(encoding="cp1252").splitlines(), delimiter=";")
    return [[row[f"fencepost_{name}"] for name in ("id", "state", "result", "error")] for row in rows]


def a_corrected_file():
    with running("data") as client:
        export("january.csv", "P-1;Jürgen;120", "P-2;Café;-45")
        counts(fp(f"{BULK} @january.csv --dry-run"), valid=2, new=2, replayed=0)
        counts(fp(f"{BULK} @january.csv --results results.csv", 8), done=1, failed=1, failed_earlier=0)
        equal(results(), [["P-1", "succeeded", "120", ""], ["P-2", "failed", "", "not positive"]])
        Path("corrected.csv").write_bytes(Path("results.csv").read_bytes().replace(b";-45;", b";45;"))
        counts(fp(f"{BULK} @corrected.csv --replace failed --results results.csv"), done=1, replayed=1, replaced=1)
        equal((results()[1], client.get("P-2").replaced_by), (["P-2~r1", "succeeded", "45", ""], "P-2~r1"))
        equal(fp("command dismiss P-2 --note checked")["dismissed"], False)

        client.pause("bank")
        export("february.csv", "FEB-1;Jürgen;1", "FEB-2;Café;3")
        fp(f"{BULK} @february.csv --wait committed")
        fp("command cancel --resource bank --search FEB- --yes")
        export("february.csv", "FEB-1;Jürgen;100")
        counts(fp(f"{BULK} @february.csv --replace cancelled --wait committed"), replaced=1)
        client.backup("saved.snapshot")
    equal(paid, ["P-1 Jürgen 120", "P-2~r1 Café 45"])


def a_held_restore():
    fp("snapshot restore saved.snapshot held --hold --yes")
    with running("held") as client:
        client.resume("bank")
        plan = fp("cluster release --dry-run --limit 10")
        equal((plan["was_held"], plan["due"], [each["id"] for each in plan["commands"]]), (True, 1, ["FEB-1~r1"]))
        assert "held" in [each.cause for each in client.status().findings], "the hold is not reported"
        equal(paid[2:], [])
        equal(fp("cluster release --unchecked shop")["was_held"], True)
        end = time.monotonic() + 60
        while not paid[2:] and time.monotonic() < end:
            time.sleep(0.1)  # The public interface has no event to wait for.
        equal(paid[2:], ["FEB-1~r1 Jürgen 100"])


def a_held_recovery():
    fp("cluster recover --unsafe --data-dir held --hold --yes")
    with running("held") as client:
        equal(client.call("cluster.release", {"dry_run": True}, leader=True)["was_held"], True)


with tempfile.TemporaryDirectory() as folder:
    os.chdir(folder)
    for part in (a_corrected_file, a_held_restore, a_held_recovery):  # Each goes on with the data of the one before.
        try:
            part()
        except Exception as error:
            print(f"{part.__name__.replace('_', ' ')}: {type(error).__name__}: {error}".splitlines()[0])
            sys.exit(1)
