"""The defaults for attributes that a third-party resource plugin does not define."""

from dataclasses import dataclass
from types import SimpleNamespace

import pytest

from fencepost import ConfigurationError, Guarantee, plugin
from fencepost.outbox.capabilities import capabilities
from fencepost.outbox.dispatch.definition import Definition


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


@pytest.mark.parametrize("flag", ["dedupes_by_position", "refusal_is_definite"])
def test_a_plugins_flag_is_false_unless_it_is_set(flag):
    assert getattr(capabilities(SimpleNamespace()), flag) is False
    assert getattr(capabilities(SimpleNamespace(**{flag: True})), flag) is True


def test_a_plugin_that_sets_only_dedupes_by_place_is_refused():
    Definition(SimpleNamespace(name="r", dedupes_by_place=True, dedupes_by_position=True))
    with pytest.raises(ConfigurationError, match="'r' sets dedupes_by_place"):
        Definition(SimpleNamespace(name="r", dedupes_by_place=True))


def test_a_plugins_optional_members_are_read_each_time_and_have_defaults():
    resource = SimpleNamespace(remedy=str.upper)
    found = capabilities(resource)
    assert (found.remedy("retry"), found.guarantee_reason, found.revoke) == ("RETRY", "", None)
    resource.guarantee_reason = "it has replicas"
    assert found.guarantee_reason == "it has replicas"
