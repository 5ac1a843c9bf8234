"""The fields that options name are compared with the input before a row runs without them."""

import json

import pytest

from .bulk_helpers import bulk, counts, write
from .running import run

BY_ACCOUNT = ("--lane-field", "account")


def submit(cluster, tmp_path, rows, *flags):
    source = write(tmp_path / "rows", rows)
    return run("submit", "ledger", "credit", "--bulk", source, "--endpoints", cluster.endpoints, *flags)


@pytest.mark.parametrize(
    ("rows", "flags", "message"),
    [
        (["id,Account", "1,a", "2,a"], BY_ACCOUNT, "but it has 'Account'"),
        (["id,Account", "1,a", "2,a"], (*BY_ACCOUNT, "--lane-missing", "none"), "but it has 'Account'"),
        (["id,account", "1,a", "2,a"], ("--lane-field", "account "), "but it has 'account'"),
        (["id,acount", "1,a", "2,a"], BY_ACCOUNT, 'its columns are ["id","acount"]'),
        (["id,Body", "1,a", "2,a"], ("--payload-field", "body"), "but it has 'Body'"),
        ([{"id": 1, "Account ": "a"}, {"id": 2}], BY_ACCOUNT, "but it has 'Account '"),
        (['[{"id": 1, "To": [{"Name": "a"}]}, {"id": 2}]'], ("--lane-field", "to.0.name"), "but it has 'To.0.Name'"),
    ],
)
def test_a_misnamed_field_stops_the_run_and_the_dry_run_at_the_first_row(cluster, tmp_path, rows, flags, message):
    for more in ((), ("--dry-run",)):
        result = submit(cluster, tmp_path, rows, *flags, *more)
        assert (result.exit_code, result.stderr.count("warning"), cluster.tap.submissions) == (2, 1, [])
        assert message in result.stderr
        assert "later lines were not read" in result.stdout


def test_spaces_around_a_column_name_do_not_count(cluster, tmp_path):
    result = submit(cluster, tmp_path, ["id,\u00a0account\u3000", "padded,ada"], *BY_ACCOUNT)
    assert (result.exit_code, result.stderr, cluster.get("padded")["lane"]) == (0, "", "ada")


def test_csv_may_lack_the_lane_column_on_request(cluster, tmp_path):
    result = submit(cluster, tmp_path, ["id", "free-1", "free-2"], *BY_ACCOUNT, "--lane-missing", "none")
    assert (result.exit_code, result.stderr.count("not ordered"), cluster.ids()) == (0, 1, ["free-1", "free-2"])


def test_json_in_which_only_some_lines_have_a_lane_runs(cluster, tmp_path):
    rows = [{"id": "some-1"}, {"id": "some-2", "account": "a"}, {"id": "some-3", "Account": "a"}, {"id": "some-4"}]
    result = submit(cluster, tmp_path, rows, *BY_ACCOUNT)
    assert (result.exit_code, cluster.ids(lane="a"), len(cluster.ids())) == (0, ["some-2"], 4)
    assert (result.stderr.count("warning"), "line 3: the line has no 'account'" in result.stderr) == (1, True)


def test_a_metadata_column_is_read_in_any_case_and_leaves_the_command_the_same(cluster, tmp_path):
    rows, flags = ["id,User", "meta,ada"], ("--metadata-field", "user", "--metadata-field", "tenant")
    result = submit(cluster, tmp_path, rows, *flags)
    assert (result.exit_code, cluster.get("meta")["metadata"]) == (0, {"user": "ada"})
    assert (result.stderr.count("warning"), "has no 'tenant'" in result.stderr) == (1, True)
    assert counts(bulk(cluster, f"@{tmp_path}/rows")[1]) == {"replayed": 1}


def test_metadata_that_no_json_line_has_is_reported(cluster, tmp_path):
    result = submit(cluster, tmp_path, [{"id": "bare"}], "--metadata-field", "user", "--dry-run")
    assert (result.exit_code, "--metadata-field: no line has 'user'" in result.stderr) == (0, True)


@pytest.mark.parametrize("space", [" ", "\u00a0", "\u3000"])
def test_outer_spaces_in_ids_and_lanes_are_reported_once_and_kept(cluster, tmp_path, space):
    rows = [{"id": f"{space}{number}", "account": f"a{space}"} for number in range(2)]
    for more in (("--dry-run",), ()):
        result = submit(cluster, tmp_path, rows, *BY_ACCOUNT, "--id-prefix", "p", *more)
        assert (result.exit_code, result.stderr.count("begins or ends with a space")) == (0, 2)
    assert cluster.ids(lane=f"a{space}") == [f"p{space}0", f"p{space}1"]


def test_a_single_submission_warns_of_outer_spaces_too(cluster):
    result = run("submit", "ledger", "credit", "{}", "--id", "one ", "--endpoints", cluster.endpoints, "-o", "json")
    assert (json.loads(result.stdout)["id"], "begins or ends with a space" in result.stderr) == ("one ", True)
