"""Records and opens what feature level 9 has brought. The applications in apps/ say what they do."""

import json
import shutil
from pathlib import Path

from parts import KEPT, Findings, lives, plans, released, risen, risen_machine, same, same_entries, shifted, without
from running import APPS, PY, fp, run, sqlite


def _restored(folder: Path, name: str) -> Path:
    """A copy of the folder, with its backup restored in place of the node's own files."""
    own = shutil.ignore_patterns("data", f"{folder.parent.name}.db*")
    copy = shutil.copytree(folder, folder.with_name(name), ignore=own)
    fp("snapshot", "restore", "saved.snapshot", "data", cwd=copy)
    return copy


def _said(folder: Path, what: str) -> dict:
    """Run the application that the parent folder is named after."""
    return json.loads(plans(folder, what, "", folder.parent.name))


def _has_volume(folder: Path, first_number: int) -> bool:
    numbers = [int(each.name.partition("-")[0]) for each in folder.glob("data/snapshots/*.volume")]
    return any(first_number <= each < first_number + 10**15 for each in numbers)


# -- streams and deliveries ---------------------------------------------------------------------------


def record_accounts(at: Path) -> dict:
    said = lives(at, KEPT) | {"inspected": fp("snapshot", "inspect", "saved.snapshot", cwd=at / "snapshot")}
    assert sqlite(at / "log" / "accounts.db", "SELECT 1 FROM shards WHERE length(volume)"), "the ids have no volume"
    for kept in KEPT:
        said[kept]["restored"] = _said(_restored(at / kept, f"restored-{kept}"), f"confirm {kept}")
    return said


def accounts(stored: Path, expected: dict, findings: Findings) -> None:
    at, was = stored / "accounts", expected["accounts"]

    def opened(folder: Path, kept: str) -> None:
        same(was[kept]["said"], _said(folder, "open"))

    with findings.trying("streams and deliveries rebuilt from their entries"):
        same_entries(at / "log", was["log"])
        opened(shutil.copytree(at / "log", at / "rebuilt", ignore=shutil.ignore_patterns("accounts.db*")), "log")
    with findings.trying("the backup of streams and deliveries restored"):
        same(was["inspected"], fp("snapshot", "inspect", "saved.snapshot", cwd=at / "snapshot"))
        now = _said(folder := _restored(at / "snapshot", "restored"), "confirm log")
        # Each restore gives its own key and time to the record that is appended after it.
        same(without(was["snapshot"]["restored"], "records of None", "records of account-ada"), now)
        same(now, _said(folder, "restored"))
    risen_machine(at, "streams and deliveries", opened, findings)
    for kept in KEPT:
        with findings.trying(f"streams and deliveries in the {kept}"):
            opened(at / kept, kept)
        with findings.trying(f"restored cursors and deliveries, with their confirmations in the {kept}"):
            same(was[kept]["restored"], _said(at / f"restored-{kept}", "restored"))


# -- the ids of forgotten commands --------------------------------------------------------------------


def record_invoices(at: Path) -> dict:
    for kept in KEPT:
        (at / kept).mkdir()
        for age in ("30", "10"):
            run([*PY, str(APPS / "invoices.py"), "send", age], cwd=at / kept, **shifted(f"-{age}d"))
        plans(at / kept, f"fill {kept}", "", "invoices")
    assert _has_volume(at / "snapshot", 10**15), "the forgotten ids have no volume"
    tail = fp("log", "tail", "--data-dir", "data", "-n", "1000", cwd=at / "log")["items"]
    assert any(each["content"].get("window_ns") == 86_400 * 10**9 for each in tail), "the log has no forgetting"
    return {"tail": tail}


def invoices(stored: Path, expected: dict, findings: Findings) -> None:
    at = stored / "invoices"
    with findings.trying("the log with a limit for reusing ids"):
        same_entries(at / "log", expected["invoices"])
    with findings.trying("forgotten ids in a backup"):
        released(_restored(at / "snapshot", "restored"), "open", "", "invoices")
    with findings.trying("forgotten ids after their level has risen"):
        plans(risen(at / "log", "invoices", "snapshot"), "open", "", "invoices")
    for kept in KEPT:
        with findings.trying(f"forgotten ids in the {kept}"):
            plans(at / kept, "open", "", "invoices")


# -- a machine in memory: its ids, its lanes, and the files that keep its past ------------------------


def record_renewals(at: Path) -> dict:
    said = lives(at, KEPT)
    assert _has_volume(at / "snapshot", 2 * 10**15), "the ids of proposals have no volume"
    assert _has_volume(at / "snapshot", 3 * 10**15), "the ids of enqueued commands have no volume"
    return said


def renewals(stored: Path, expected: dict, findings: Findings) -> None:
    at, was = stored / "renewals", expected["renewals"]

    def crashed(name: str) -> Path:
        return shutil.copytree(at / "log", at / name, ignore=shutil.ignore_patterns("last-snapshot"))

    with findings.trying("the log of a machine in memory"):
        same_entries(at / "log", was["log"])
    with findings.trying("the file last-snapshot before a release with other logic"):
        same(was["log"]["said"], _said(shutil.copytree(at / "log", at / "dearer"), "open dearer"))
    with findings.trying("the file results before a release with other logic"):
        plans(crashed("differs"), "differs", "", "renewals")
    with findings.trying("the file initial-snapshot before a machine that does not start empty"):
        same(was["log"]["said"], _said(crashed("preloaded"), "open preloaded"))
    with findings.trying("the backup of a machine in memory restored"):
        now = released(_restored(at / "snapshot", "restored"), "open", "", "renewals")
        same(was["snapshot"]["said"], json.loads(now))
    with findings.trying("the ids of a machine in memory after its level has risen"):
        same(was["log"]["said"], _said(risen(at / "log", "renewals", "snapshot"), "open"))
    for kept in KEPT:
        with findings.trying(f"the ids of proposals and their commands, and a redriven dead letter, in the {kept}"):
            same(was[kept]["said"], _said(at / kept, "open"))


RECORDED = (record_accounts, record_invoices, record_renewals)
OPENED = (accounts, invoices, renewals)
