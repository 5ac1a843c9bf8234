"""A row whose id the cluster has forgotten is refused."""

import pytest

from fencepost import NodeSettings
from fencepost.base.units import SECOND
from fencepost.embedded.settings import configuration_of
from fencepost.outbox.state.codec import Retention

from .recovering import SimShop


@pytest.mark.parametrize("resource", ["db", "cards", "mail"])
def test_row_with_a_forgotten_id_is_refused_visibly(resource):
    with SimShop(retention=Retention(2 * SECOND)) as shop:
        shop.order("january", resource)
        shop.work(6)
        assert "january" not in shop.node("n1").machine.commands
        shop.order("january", resource)
        shop.work()
        assert (shop.executions()["january"], shop.refused()) == (1, {"january": "OPERATION_ID_EXPIRED"})
        assert shop.findings()


@pytest.mark.parametrize(("after_s", "stored_ns"), [(None, 0), (0, 1), (60, 60 * SECOND)])
def test_only_an_absent_setting_means_never(tmp_path, after_s, stored_ns):
    settings = NodeSettings(
        cluster_id="c",
        node_id="n1",
        data_dir=tmp_path,
        peer="127.0.0.1:1",
        client="127.0.0.1:2",
        reuse_ids_after_s=after_s,
    )
    assert configuration_of(settings).outbox.retention.reuse_after_ns == stored_ns
