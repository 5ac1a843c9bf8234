"""``submit`` spends no id on a resource or effect that the leader does not define."""

import pytest

from fencepost.base.errors import Busy

from .bulk_helpers import bulk, counts, write
from .drills import held_cluster
from .nodes import LEDGER, Cluster, unused_address
from .running import error_of, run, run_json

FORMS = {"one": ("{}", "--id", "row"), "file": ("--bulk", "-")}
ROW = '{"id": "row"}'


def submit(cluster, *words):
    return run("submit", *words, "--wait", "committed", "--endpoints", cluster.endpoints, "-o", "json", input=ROW)


@pytest.mark.parametrize("dry", [(), ("--dry-run",), ("--dry-run", "--check-names")])
@pytest.mark.parametrize("form", FORMS)
@pytest.mark.parametrize(("names", "meant"), [(("ledger", "credti"), "credit"), (("legder", "credit"), "ledger")])
def test_a_misspelt_name_is_refused_before_anything_is_sent(cluster, names, meant, form, dry):
    result = submit(cluster, *names, *FORMS[form], *dry)
    assert (result.exit_code, result.stdout, cluster.tap.submissions) == (2, "", [])
    assert error_of(result)["message"].endswith(f"did you mean {meant!r}?")
    assert "--allow-undefined" in error_of(result)["next"]


@pytest.mark.parametrize("form", FORMS)
def test_with_the_option_the_command_waits_and_its_file_can_be_cancelled(fresh, form):
    assert submit(fresh, "ledger", "later", *FORMS[form], "--allow-undefined", "--dry-run").exit_code == 0
    assert submit(fresh, "ledger", "later", *FORMS[form], "--allow-undefined").exit_code == 0
    assert fresh.get("row")["state"] == "committed"
    selection = ("--resource", "ledger", "--effect", "later", "--bulk", "-", "--yes", "--endpoints", fresh.endpoints)
    assert run_json("command", "cancel", *selection, input=ROW)[1]["matched"] == (form == "file")


@pytest.mark.parametrize("form", FORMS)
def test_nothing_is_sent_while_the_names_cannot_be_checked(cluster, form):
    cluster.tap.refused["resource.fields"] = Busy("too many queries")
    assert (submit(cluster, "ledger", "credti", *FORMS[form]).exit_code, cluster.tap.submissions) == (4, [])


def test_a_run_checks_again_if_its_first_question_got_no_answer(cluster, tmp_path):
    class Once(dict):
        def __getitem__(self, method):
            return self.pop(method)

    cluster.tap.refused = Once({"resource.fields": Busy("too many queries")})
    code, body = bulk(cluster, write(tmp_path / "rows", [{"id": "late"}]), "--wait", "committed", effect="credti")
    assert (code, counts(body), cluster.tap.submissions) == (2, {"not_submitted": 1}, [])


@pytest.mark.slow
def test_the_effects_of_a_paused_or_unreachable_resource_or_of_absent_workers_are_known(tmp_path, monkeypatch):
    monkeypatch.setenv("WORKER_SECRET", "s" * 32)
    absent = f"""
[resources.api]
kind = "http"
guarantee = "keyed"
url = "http://{unused_address()}"
effects.pay = {{}}
[resources.workers]
kind = "service"
guarantee = "keyed"
url = "http://{unused_address()}"
secret_env = "WORKER_SECRET"
required = false
effects.pay = {{}}
"""
    with Cluster(tmp_path, definitions=LEDGER + absent) as cluster:
        cluster.call("resource.pause", name="ledger")
        for names in (("ledger", "credit"), ("api", "pay"), ("workers", "pay")):
            assert submit(cluster, *names, "{}").exit_code == 0
            assert submit(cluster, names[0], "other", "{}").exit_code == 2


@pytest.mark.slow
def test_a_held_cluster_knows_its_effects(tmp_path):
    with held_cluster(tmp_path) as held:
        assert [submit(held, "ledger", effect, "{}").exit_code for effect in ("credit", "credti")] == [0, 2]
