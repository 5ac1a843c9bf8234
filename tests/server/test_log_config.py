"""``[log]`` and ``[deliveries.NAME]`` in a node's file."""

import pytest

from fencepost.base.units import SECOND
from fencepost.server.config.changes import applicable
from fencepost.server.config.definitions import check_definitions
from fencepost.server.config.deliveries import DeliverySettings
from fencepost.server.config.file import load
from fencepost.server.config.settings import LogSettings, definitions_digest

from .config_helpers import BOOKS, GOOD, LEDGER, problems, read

LOG = GOOD + "[log]\n"


def test_an_empty_table_gives_a_log_that_moves_with_the_data_directory(tmp_path):
    assert read(tmp_path, GOOD).log is None
    found = read(tmp_path, LOG, FENCEPOST_NODE_DATA_DIR="/volume/data")
    assert (found.log, str(found.log.path_in(found.node.data_dir))) == (LogSettings(), "/volume/data/records.db")


def test_the_limits_have_units_and_can_be_overridden(tmp_path):
    text = LOG + 'path = "own.db"\nmax_age = "1h"\nmax_bytes = "1GB"\n'
    assert read(tmp_path, text).log == LogSettings(path=tmp_path / "own.db", max_age_ns=3600 * SECOND, max_bytes=10**9)
    found = read(tmp_path, text, "log.max_age=2s", FENCEPOST_LOG_MAX_BYTES="1KiB").log
    assert (found.max_age_ns, found.max_bytes) == (2 * SECOND, 1024)
    assert problems(tmp_path, LOG + 'level = "debug"\nmax_age = "0s"\nmax_bytes = 5\n') == [
        "n1.toml:12: log.level: unknown key",
        "n1.toml:13: log.max_age: must be longer than 0",
        'n1.toml:14: log.max_bytes: 5 has no unit; write a size such as "64MiB", "16KiB"',
    ]


def test_an_override_gives_no_node_a_log(tmp_path):
    assert read(tmp_path, GOOD, FENCEPOST_LOG_PATH="/var/log/node", FENCEPOST_LOG_LEVEL="debug").log is None
    assert problems(tmp_path, GOOD, "log.max_age=1d") == [
        "--set log.max_age=1d: log.max_age: the file has no [log], so this node runs none"
    ]


@pytest.mark.parametrize(
    ("before", "after", "named"), [(GOOD, LOG, "log"), (LOG, GOOD, "log"), (LOG, LOG + 'max_age = "1d"', "log.max_age")]
)
def test_a_change_of_the_log_needs_a_restart(tmp_path, before, after, named):
    running = read(tmp_path, before)
    assert applicable(running, read(tmp_path, after)) == (running, [named])


def test_deliveries_come_from_both_files_and_each_mistake_has_its_line(tmp_path):
    own = LOG.replace("[peers]", 'definitions = "shared.toml"\n[peers]')
    (tmp_path / "shared.toml").write_text(LEDGER + BOOKS)
    late = BOOKS.replace("books", "late") + 'prefix = "a-"\nstart = "next"\n'
    assert read(tmp_path, own + late).deliveries == {
        "books": DeliverySettings(resource="ledger", effect="credit"),
        "late": DeliverySettings(resource="ledger", effect="credit", prefix="a-", start="next"),
    }
    assert problems(tmp_path, own + BOOKS) == [
        f"n1.toml:13: deliveries.books: also defined in {tmp_path}/shared.toml:6"
    ]
    assert [each[:64] for each in problems(tmp_path, own + '[deliveries."a:b"]\nresource = "r"\nstart = "nxt"')] == [
        'n1.toml:13: deliveries.a:b: "a:b" is not a name: letters, digits',
        "n1.toml:13: deliveries.a:b.effect: missing: the effect of that r",
        'n1.toml:15: deliveries.a:b.start: "nxt" is not one of first, nex',
    ]


def test_a_delivery_needs_its_effect_and_a_log(tmp_path):
    def found(text):
        return check_definitions(read(tmp_path, text))[0]

    assert found(LOG + LEDGER + BOOKS) == []
    assert found(LOG + LEDGER + BOOKS.replace("ledger", "leger")) == [
        "deliveries.books: there is no resource 'leger'; did you mean 'ledger'?"
    ]
    assert found(LOG + LEDGER + BOOKS.replace("credit", "credt")) == [
        "deliveries.books: resource 'ledger' has no effect 'credt'; did you mean 'credit'?"
    ]
    (tmp_path / "plain.toml").write_text(GOOD + LEDGER + BOOKS)
    (without,), _ = check_definitions(plain := load(tmp_path / "plain.toml"), strict=True)
    problems, warnings = check_definitions(plain)
    assert (problems, warnings[-1]) == ([], without)
    assert without.startswith("deliveries.books: this node runs no log; start it with [log]")
    (tmp_path / "shared.toml").write_text(LEDGER + BOOKS)
    assert check_definitions(load(tmp_path / "shared.toml", or_shared=True))[0] == []


def test_nodes_compare_their_deliveries(tmp_path):
    def digest(text):
        return definitions_digest(read(tmp_path, text))

    assert digest(GOOD + LEDGER) == digest(LOG + LEDGER)
    assert len({digest(LOG + LEDGER + each) for each in ("", BOOKS, BOOKS + 'prefix = "a"')}) == 3
