"""The defaults for attributes that a third-party resource plugin does not define."""

from dataclasses import dataclass
from types import SimpleNamespace

import pytest

from fencepost import Guarantee, plugin
from fencepost.outbox.capabilities import capabilities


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
    ("flag", "earlier_name"), [("dedupes_by_position", "dedupes_by_place"), ("refusal_is_definite", "refusal_tells")]
)
def test_a_plugins_flag_is_false_unless_it_is_set_under_its_current_or_earlier_name(flag, earlier_name):
    def read(**members):
        return getattr(capabilities(SimpleNamespace(**members)), flag)

    assert read() is read(**{flag: False, earlier_name: True}) is False
    assert read(**{flag: True}) is read(**{earlier_name: True}) is True


def test_a_plugins_optional_members_are_read_each_time_and_have_defaults():
    resource = SimpleNamespace(remedy=str.upper)
    found = capabilities(resource)
    assert (found.remedy("retry"), found.guarantee_reason, found.revoke) == ("RETRY", "", None)
    resource.guarantee_reason = "it has replicas"
    assert found.guarantee_reason == "it has replicas"
