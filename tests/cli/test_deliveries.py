"""``fencepost delivery``, on embedded nodes with real files and ports."""

import pytest

from fencepost import Log, Outbox
from fencepost.testing import Cluster

from ..embedded.log.support import restore
from ..embedded.log.targets import Target
from ..waiting import eventually_async
from .log_shell import Shell, suggestion
from .main_helpers import examples_of
from .running import run

pytestmark = pytest.mark.slow

TOO_LARGE = b"\xff" * 900_000
"""As base64, this exceeds the limit of a payload."""


async def reaches(sh, **offsets):
    async def is_there():
        found = {each["name"]: each for each in (await sh.json("delivery list"))["items"]}
        return all(name in found and (found[name]["offset"], found[name]["unfinished"]) == (offset, 0)
                   for name, offset in offsets.items())  # fmt: skip

    await eventually_async(is_there)


async def examples(sh, command):
    for line in examples_of(tuple(command.split())):
        assert line.startswith(f"fencepost {command}")
        assert (await sh(line.removeprefix("fencepost "))).stdout


async def test_the_examples_of_the_help_work(tmp_path):
    outboxes = [Outbox(), Outbox()]
    for name in ("balances", "audit", "retired", "unused"):
        Target(outboxes[0], name, bytes)
    balances, audit = (Target(outboxes[1], name, bytes) for name in ("balances", "audit"))
    async with Cluster(1, machine=Log, outbox=lambda: outboxes.pop(0), folder=tmp_path) as cluster:
        sh = Shell(cluster)
        await sh("record append a")
        assert "remove it from every node first" in (await sh("delivery delete retired", exits=6)).stderr
        await reaches(sh, balances=1, audit=1, retired=1, unused=1)
        await cluster.restart("n1")
        for data in (b"b", TOO_LARGE, b"d"):
            await sh.log.append(data)
        await reaches(sh, balances=2, audit=2)
        assert (await sh("delivery list -o tsv")).stdout.splitlines()[2:4] == [
            "balances\tbalances\tbalances\t2\t2\t0\tfalse",
            "retired\t\t\t1\t3\t0\tfalse",
        ]
        assert "retired, unused" in (await sh("record truncate --before 3 --dry-run")).stderr
        for command in ("delivery", "delivery list", "delivery delete", "delivery skip", "delivery confirm"):
            await examples(sh, command)
        await reaches(sh, balances=4, audit=4)
        assert balances.offsets == audit.offsets == [2, 4]
        assert [each["name"] for each in (await sh.json("delivery list"))["items"]] == ["audit", "balances"]
        await sh("resource pause balances")
        await sh(examples_of(("delivery", "rebuild"))[1].removeprefix("fencepost "))
        await sh(examples_of(("delivery", "rebuild"))[0].removeprefix("fencepost "))
        await sh("resource resume balances")
        await reaches(sh, balances=2)
        assert balances.offsets == [1, 2, 2, 4]


async def test_a_rebuild_must_be_confirmed_and_its_messages_lead_to_its_end(tmp_path):
    target = Target(kind=bytes)
    async with Cluster(1, machine=Log, outbox=target.outbox, folder=tmp_path) as cluster:
        sh = Shell(cluster)
        await sh("record append a b c")
        await reaches(sh, target=3)
        assert "has to be confirmed" in (await sh("delivery rebuild target", exits=2)).stderr
        assert "did you mean 'target'" in (await sh("delivery rebuild targt --yes", exits=7)).stderr
        await sh(suggestion((await sh("delivery rebuild target --yes", exits=6)).stderr).partition(";")[0])
        await sh(suggestion((await sh("delivery rebuild target --from 2 --yes")).stdout))
        await reaches(sh, target=3)
        assert target.offsets == [1, 2, 2, 3, 3]


def test_a_cluster_without_a_log_says_so(cluster):
    for line in ("delivery list", "delivery confirm a", "delivery rebuild a --yes"):
        result = run(*line.split(), "--endpoints", cluster.endpoints)
        assert (result.exit_code, result.stdout, "is not a Log" in result.stderr) == (7, "", True)


async def test_the_dry_run_of_a_release_names_the_deliveries_that_would_go_on(tmp_path):
    target = Target(kind=bytes)
    async with Cluster(1, machine=Log, outbox=target.outbox, folder=tmp_path / "cluster") as cluster:
        sh = Shell(cluster)
        await sh("resource pause target")
        await sh("record append a b c")
        await cluster.nodes["n1"].backup(tmp_path / "backup")
        await restore(cluster, tmp_path / "backup")
        await sh("resource resume target")
        assert "delivery" not in (await sh("cluster release --dry-run")).stdout
        await sh("delivery confirm target")
        listed = (await sh("cluster release --dry-run")).stdout
        assert "delivery target is confirmed, and would go on with the records after offset 0" in listed
        await sh("cluster release")
        await reaches(sh, target=3)
