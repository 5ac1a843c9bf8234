"""The judge's operator repairs a refused row as the row's error says."""

from contextlib import ExitStack
from types import SimpleNamespace

import pytest

from fencepost.jepsen.rigs.judge.databases import Sqlite
from fencepost.jepsen.rigs.judge.operator import Operator

pytestmark = pytest.mark.slow


@pytest.fixture
def database(tmp_path):
    with ExitStack() as stack:
        shop = Sqlite(tmp_path, stack)
        shop.execute("CREATE TABLE entries (id, effect, ticket, at)")
        shop.execute("CREATE TABLE orders (id, ticket, charge, mail, withdrawn, charge_only)")
        shop.execute("CREATE TABLE fencepost_outbox (id, effect, operation_id, error)")
        yield shop


@pytest.mark.parametrize(
    ("effect", "state", "lost", "left"),
    [
        ("renew", "succeeded", ["row"], []),
        ("renew", "succeeded", ["row", "effect"], [("renew-7-new", None)]),
        ("renew", "committed", ["row"], [("renew-7-new", None)]),
        ("book", "succeeded", ["row"], [("book-7-new", None)]),
    ],
)
def test_refused_row_is_deleted_only_if_the_same_work_has_kept_its_effect(database, effect, state, lost, left):
    command = {"id": f"{effect}-7", "effect": effect, "state": state, "row_lost": True}
    database.execute("INSERT INTO fencepost_outbox VALUES (1, :effect, :id, 'OPERATION_ID_REUSED: …')", **command)
    form = SimpleNamespace(
        lines=lambda *words: [command | {"lost": each} for each in lost],
        processes=SimpleNamespace(supervise=lambda seconds: None),
    )
    operator = Operator(form, database, None, SimpleNamespace(exempt=lambda *granted: None), print)
    operator.expects_loss = True
    operator.attend("list what is lost:  fencepost cluster losses")
    operator.attend("1 refused row")
    assert database.execute("SELECT operation_id, error FROM fencepost_outbox") == left
