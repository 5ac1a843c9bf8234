"""An HTTP resource that calls its API through a real proxy process."""

import pytest
from msgspec.structs import asdict

from fencepost.base.errors import ModeRefused, Outcome, ResourceUnavailable, StaleLeader, WrongCluster
from fencepost.base.token import FencingToken
from fencepost.outbox.dispatch.modes import modal, mode_json, seen_mode
from fencepost.outbox.resource import AttemptOutcome, AttemptStatus, Fence, FenceMode, Guarantee
from fencepost.resources.http.adapter import HttpResource
from fencepost.resources.http.effect import HttpEffect

from ...resources.adapters import make_adapter
from ...servers.http_api import http_api, http_api_server
from .serving_helpers import Proxy, one, proxy

__all__ = ["http_api", "http_api_server", "proxy"]

pytestmark = [pytest.mark.slow, pytest.mark.servers]


@pytest.fixture
def resources(proxy: Proxy) -> list[HttpResource]:
    effects = {"credit": HttpEffect("/credits", query="/operations/{operation_id}"), "blind": HttpEffect("/credits")}
    return [
        make_adapter(
            HttpResource,
            "payments",
            url=proxy.url,
            effects=effects,
            cluster_id="shop",
            proxied=True,
            answer_timeout_ns=5_000_000_000,
        )
        for _ in range(2)
    ]


@pytest.mark.parametrize("keyed", [False, True])
async def test_proxied_resource_is_fenced_and_reports_its_guarantee(
    proxy: Proxy, resources: list[HttpResource], keyed: bool
) -> None:
    proxy.start(upstream_keyed=str(keyed).lower())
    old, new = resources
    for resource in resources:
        await resource.open()
    try:
        assert old.guarantee is Guarantee.KEYED
        assert await old.claim(FencingToken(1, 1), "n1") is None
        assert old.guarantee is (Guarantee.FENCED if keyed else Guarantee.KEYED)
        assert ("put in doubt" in old.guarantee_reason) is not keyed
        assert (await one(old, 1, "a")).status is AttemptStatus.SUCCEEDED
        assert await new.claim(FencingToken(1, 2), "n2") == Fence(FencingToken(1, 1), "n1")
        with pytest.raises(StaleLeader):
            await one(old, 1, "b")
        with pytest.raises(StaleLeader) as refused:
            await old.claim(FencingToken(1, 1), "n1")
        assert refused.value.fence_token == FencingToken(1, 2)
        replayed = await one(new, 2, "a")
        assert (replayed.status, replayed.replayed) == (AttemptStatus.SUCCEEDED, True)
        assert proxy.api.rows("effects") == ["a"]
        # If the response is lost, a query to the API settles the outcome. Without a query it stays unknown.
        settled: AttemptOutcome = await one(new, 2, "c", do="die-after")
        proxy.api.end()
        proxy.api.start_blocking()
        if not keyed:
            assert settled.status is AttemptStatus.DOUBT
            assert (await one(new, 2, "c", do="die-after")).status is AttemptStatus.SUCCEEDED
            blind = await one(new, 2, "d", "blind", do="die-after")
            proxy.api.end()
            proxy.api.start_blocking()
            assert blind.status is AttemptStatus.DOUBT
            assert (await one(new, 2, "d", "blind", do="die-after")).status is AttemptStatus.DOUBT
        else:
            assert settled.status is AttemptStatus.UNKNOWN
            assert (await one(new, 2, "c", do="die-after")).status is AttemptStatus.SUCCEEDED
        assert proxy.api.rows("effects") == ["a", "c"] + ([] if keyed else ["d"])
        # An API that is down must not count as a failure of the command.
        proxy.api.end()
        with pytest.raises(ResourceUnavailable, match="RESOURCE_UNAVAILABLE") as away:
            await one(new, 2, "e")
        assert away.value.outcome is Outcome.RETRY
        proxy.api.start_blocking()
        assert (await one(new, 2, "e")).status is AttemptStatus.SUCCEEDED
        proxy.kill()
        with pytest.raises(ResourceUnavailable):
            await new.claim(FencingToken(1, 3), "n3")
    finally:
        for resource in resources:
            await resource.close()


@pytest.mark.requirement(103)
async def test_resource_reports_proxy_mode_and_where_to_change_it(proxy: Proxy, resources: list[HttpResource]) -> None:
    proxy.start(mode='"observe"')
    (resource, _) = resources
    plain = make_adapter(HttpResource, "plain", url=proxy.api.url, cluster_id="shop")
    assert modal(plain) is None
    assert modal(resource) is resource
    await resource.open()
    try:
        await proxy.post("", term=0)
        await resource.claim(FencingToken(1, 2), "n2")
        seen = resource.mode_seen
        assert seen is not None
        assert (seen.mode, seen.unfenced) == (FenceMode.OBSERVE, 1)
        assert asdict(seen_mode(resource)) == mode_json(seen)
        await proxy.post("low", term=1)
        report = await resource.mode()
        assert (report.unfenced, report.would_reject, report.guarded) == (1, 2, [])
        assert report.last_unfenced_ns > report.observed_ns > 0
        observe, enforce = FenceMode.OBSERVE, FenceMode.ENFORCE
        assert await resource.set_mode(FencingToken(1, 2), "n2", observe, 0) == report
        with pytest.raises(ModeRefused, match="the last write without a token was"):
            await resource.set_mode(FencingToken(1, 2), "n2", enforce, 3600 * 10**9)
        with pytest.raises(ModeRefused, match="a proxy takes its mode from its own file") as refused:
            await resource.set_mode(FencingToken(1, 2), "n2", enforce, 0)
        assert 'mode = "enforce" under [proxy]' in refused.value.next_step
        with pytest.raises(StaleLeader):
            await resource.set_mode(FencingToken(1, 1), "n1", observe, 0)
        proxy.kill()
        with pytest.raises(ResourceUnavailable):
            await resource.mode()
        proxy.start(mode='"enforce"')
        assert (await resource.mode()).mode is FenceMode.ENFORCE
    finally:
        await resource.close()


async def test_resource_detects_wrong_cluster_and_missing_proxy(proxy: Proxy) -> None:
    proxy.start()
    stranger = make_adapter(HttpResource, "payments", url=proxy.url, cluster_id="other", proxied=True)
    direct = make_adapter(HttpResource, "payments", url=proxy.api.url, cluster_id="shop", proxied=True)
    for resource in (stranger, direct):
        await resource.open()
    try:
        with pytest.raises(WrongCluster):
            await stranger.claim(FencingToken(1, 1), "n1")
        with pytest.raises(ResourceUnavailable):
            await direct.claim(FencingToken(1, 1), "n1")
        with pytest.raises(ResourceUnavailable, match="is not a fencepost proxy"):
            await direct.mode()
    finally:
        for resource in (stranger, direct):
            await resource.close()
