"""What ``status``, ``check health`` and the metrics say of a log, its cursors and its deliveries."""

import asyncio
import csv
import re
import shutil

import pytest
from prometheus_client.parser import text_string_to_metric_families

from fencepost.server.http.metrics import CURSORS_NAMED_MAX, OTHERS, scrape
from fencepost.testing import Cluster

from ..deploy.files import alerts, dashboard_queries, is_about_logs
from ..embedded.log.targets import Target
from ..embedded.upgrades import cli
from ..waiting import eventually_async
from .log_shell import Shell, shell_of, suggestion

pytestmark = pytest.mark.slow

AWKWARD = '-it\'s "a" \\n {b}  é'


def metrics(sh):
    """The values by the name of the series, followed by the values of its labels."""
    samples = [
        (" ".join([sample.name.removeprefix("fencepost_"), *sample.labels.values()]), sample.value)
        for family in text_string_to_metric_families(scrape(sh.cluster.nodes["n1"]._started.server)[0].decode())
        for sample in family.samples
    ]
    assert len(dict(samples)) == len(samples), "a series appears twice"
    return dict(samples)


async def status_with(sh, text):
    async def look():
        return text in (shown := (await sh("status")).stdout) and shown

    return await eventually_async(look, what=text)


async def test_a_cluster_without_a_log_says_nothing_of_one(tmp_path):
    async with Cluster(1, folder=tmp_path) as cluster:
        await cluster.leader()
        sh = Shell(cluster)
        assert "log:" not in (await sh("status")).stdout
        assert "log" not in await sh.json("status")
        assert (await sh("status -o tsv")).stdout.splitlines()[0].endswith("\tdata_bytes")
        assert "records_bytes" not in metrics(sh)


async def test_an_empty_log_and_one_without_records_left_show_the_next_offset(tmp_path):
    async with shell_of(tmp_path) as sh:
        await sh.log.info()
        assert (await sh("status")).stdout.endswith("\nlog: empty, next offset 1, 0.0KiB\n")
        await sh.log.truncate(before=await sh.log.append(b"a", b"b") + 1)
        assert (await sh("status")).stdout.endswith("\nlog: empty, next offset 3, 0.0KiB\n")


async def test_a_cursor_that_is_behind_shows_its_lag_everywhere_and_is_no_finding(tmp_path):
    async with shell_of(tmp_path) as sh:
        await sh.log.append(*[b"x" * 1024] * 120)
        await sh.log.save_cursor("billing", 4)
        table = (await sh("status")).stdout
        assert "log: offsets 1 to 120, 120.0KiB\n  cursor 'billing': at offset 4, lag 116\n" in table
        assert (await sh.json("status"))["log"]["cursors"]["billing"]["lag"] == 116
        [row] = csv.DictReader((await sh("status -o tsv")).stdout.splitlines(), delimiter="\t")
        added = {"log_first": 1, "log_last": 120, "log_bytes": 122_880, "cursor_lag_max": 116, "delivery_lag_max": 0}
        assert [(name, int(row[name])) for name in list(row)[-5:]] == list(added.items())
        wanted = {"records_first_offset": 1, "records_last_offset": 120, "records_bytes": 122_880, "records_full": 0}
        wanted |= {"cursors": 1, "cursor_lag_records billing": 116, "cursor_lost_records billing": 0}
        assert metrics(sh).items() >= wanted.items()
        await sh("check health --strict")
        assert "lag 116" in (await sh("check health --strict billing")).stdout
        assert "delivery or cursor 'biling'" in (await sh("check health biling", exits=7)).stderr


@pytest.mark.parametrize("name", ["billing", AWKWARD])
@pytest.mark.parametrize("remedy", ["set", "delete"])
async def test_a_cursor_that_has_lost_records_fails_the_strict_check_until_its_remedy_is_run(tmp_path, name, remedy):
    async with shell_of(tmp_path) as sh:
        await sh.log.append(*[b"x"] * 120)
        await sh.log.save_cursor(name, 4)
        await sh("record truncate --before 47 --yes")
        table = (await sh("status")).stdout
        assert f"cursor {name!r}: at offset 4, lag 116, of which 42 lost\n" in table
        assert f"cursor {name}: 42 unread records were truncated" in table
        found = metrics(sh)
        assert found[f"cursor_lost_records {name}"] == 42
        assert found[f"findings lost-records {name} attention cursor"] == 1
        assert "warning" in (await sh("check health")).stdout
        strict = (await sh("check health --strict", exits=8)).stdout
        await sh(re.search(f"fencepost (cursor {remedy} [^;\n]*)", strict)[1])
        await sh("check health --strict")
        assert metrics(sh).get(f"cursor_lag_records {name}") == (74 if remedy == "set" else None)


async def test_of_a_thousand_cursors_the_table_and_the_metrics_name_only_the_worst(tmp_path):
    async with shell_of(tmp_path) as sh:
        await sh.log.append(*[b"x"] * 1000)
        # The names sort the other way round than the lags, and one of them is the label of the rest.
        names = [OTHERS, *(f"c{1000 - offset:04}" for offset in range(1, 1000))]
        await asyncio.gather(*(sh.log.save_cursor(name, offset) for offset, name in enumerate(names)))
        await sh.log.truncate(before=501)
        table = (await sh("status")).stdout
        assert re.findall(r"^  cursor '(.*)': at", table, re.MULTILINE) == names[:10]
        assert "  and 990 more:  fencepost cursor list\n" in table
        assert len(table.splitlines()) < 50
        assert len((await sh.json("status"))["log"]["cursors"]) == 1000
        found = metrics(sh)
        assert (found["cursors"], found[f"cursor_lost_records {OTHERS}"]) == (1000, 500)
        lags = {name.split()[1] for name in found if name.startswith("cursor_lag_records")}
        assert lags == set(names[:CURSORS_NAMED_MAX])
        assert len([name for name in found if name.startswith("findings")]) <= CURSORS_NAMED_MAX
        assert "of which 499 lost" in (await sh("check health --strict c0999", exits=8)).stdout
        await sh("check health --strict c0500")


async def test_a_delivery_shows_its_lag_and_is_checked_together_with_its_resource(tmp_path):
    target = Target(kind=bytes, delivery={"name": "mirror"})
    async with shell_of(tmp_path, outbox=target.outbox) as sh:
        await sh("resource pause target")
        await sh.log.append(b"{}", b"{}", b"{}")
        assert "delivery mirror ok" in await status_with(sh, "delivery mirror: to target/target, at offset 0, lag 3\n")
        assert metrics(sh)["delivery_lag_records mirror"] == 3
        assert "not healthy: resource target" in (await sh("check health mirror", exits=8)).stderr
        await sh("resource resume target")
        await status_with(sh, "at offset 3, lag 0\n")
        await sh("check health --strict mirror")


async def test_a_stopped_delivery_fails_the_plain_check_and_exports_what_the_rules_need(tmp_path):
    target = Target(kind=bytes)
    async with shell_of(tmp_path, outbox=target.outbox) as sh:
        await sh.log.save_cursor("billing", await sh.log.append(b"\xff" * 900_000))
        await sh.log.append(b"{}")
        table = await status_with(sh, "delivery target: record 1 cannot become a command")
        assert "health: target ok, delivery target degraded" in table
        assert "not healthy: delivery target" in (await sh("check health", exits=8)).stderr
        found = metrics(sh)
        assert found["findings undeliverable target degraded delivery"] == 1
        queries = " ".join(filter(is_about_logs, [*alerts().values(), *dashboard_queries()]))
        assert set(re.findall(r"fencepost_(\w+)", queries)) <= {name.split()[0] for name in found}
        await sh(suggestion(table))
        await status_with(sh, "at offset 2, lag 0\n")
        await sh("check health --strict")
        assert target.offsets == [2]


async def test_after_a_restore_a_delivery_and_a_cursor_are_shown_as_waiting_until_each_is_confirmed(tmp_path):
    async with shell_of(tmp_path / "nodes", outbox=Target(kind=bytes).outbox) as sh:
        await sh.log.save_cursor("billing", await sh.log.append(b"{}"))
        await status_with(sh, "target/target, at offset 1, lag 0\n")
        await sh.cluster.nodes["n1"].backup(tmp_path / "backup")
        await sh.cluster.stop("n1")
        shutil.rmtree(sh.cluster.folder)
        await cli(sh.cluster, "snapshot", "restore", tmp_path / "backup", sh.cluster.folder / "n1")
        await sh.cluster.start()
        await sh("cluster release")
        table = await status_with(sh, "delivery target degraded")
        assert table.count("; restored, and waits to be confirmed\n") == 2
        for subject, check in (("delivery", "check health"), ("cursor", "check health --strict")):
            failed = await sh(check, exits=8)
            await sh(re.search(f"fencepost ({subject} confirm \\w+)", failed.stdout)[1])
            await sh(check)
        assert "restored" not in (await sh("status")).stdout
