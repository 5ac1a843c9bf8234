"""The defaults for attributes that a third-party resource plugin does not define."""

from dataclasses import dataclass
from types import SimpleNamespace

import pytest

from fencepost import Guarantee, plugin
from fencepost.raft.ports import dedupes_by_position, refusal_is_definite


@dataclass(frozen=True, kw_only=True)
class Settings(plugin.ServerSettings):
    kind, guarantee = "bare", Guarantee.KEYED

    def make(self, cluster_id, environment):
        raise NotImplementedError


def test_a_server_plugin_that_lists_no_url_schemes_accepts_any_scheme():
    assert list(Settings(name="r", url="amqp://broker").validate({"url": ""})) == []
    assert Settings(name="r", url_env="URL").address({"URL": "amqp://a:b@broker"}) == "amqp://a:b@broker"
    assert "holds a password" in next(Settings(name="r", url="amqp://a:b@broker").validate({"url": ""}))[1]
    assert "scheme://host:port" in next(Settings(name="r").validate({}))[1]


@pytest.mark.parametrize(
    ("flag", "earlier_name"), [(dedupes_by_position, "dedupes_by_place"), (refusal_is_definite, "refusal_tells")]
)
def test_a_plugins_flag_is_false_unless_it_is_set_under_its_current_or_earlier_name(flag, earlier_name):
    assert flag(SimpleNamespace()) is False
    assert flag(SimpleNamespace(**{flag.__name__: True})) is flag(SimpleNamespace(**{earlier_name: True})) is True
