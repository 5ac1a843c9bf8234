"""examples/shop, started with its one command. docs/tutorial.md walks through it on SQLite."""

import pytest

from ..project.documents import blocks
from ..project.tree import ROOT, example_files
from ..servers.postgres import postgres, postgres_server  # noqa: F401 - fixtures
from ..waiting import eventually
from .programs import Processes, copied
from .shop import Shop


def test_the_manual_quotes_the_examples_code_correctly():
    sources = "".join(text for _, text in example_files("shop"))
    excerpts = [each for each in blocks(ROOT / "docs" / "tutorial.md", ROOT) if each.language == "python"]
    assert excerpts
    assert [each.line for each in excerpts if each.text not in sources] == []


@pytest.mark.endure
@pytest.mark.servers
def test_shop_runs_on_postgres_when_given_a_url(postgres, tmp_path, monkeypatch):  # noqa: F811
    monkeypatch.setenv("DATABASE_URL", postgres.url)
    shop = Shop(copied("shop", tmp_path))
    with Processes(shop.folder) as processes:
        processes.start("shop", "run.py")
        eventually(lambda: shop.order(email="a@example.org", cents=250, card="good"), within_s=60, what="an order")
        eventually(lambda: shop.show(1)["receipts"], within_s=60, what="a receipt")
        assert shop.show(1) == {"state": "succeeded", "receipts": ["a@example.org paid 2.50 for order 1"]}
        assert "Traceback" not in processes.said("shop")
    assert [tuple(row) for row in postgres.query("SELECT state, payment FROM shop_order")] == [("succeeded", "ch_1")]
    assert not (shop.folder / "shop.db").exists()
