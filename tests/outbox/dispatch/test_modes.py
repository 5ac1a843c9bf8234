"""The admin method ``resource.mode``, which reads or sets how strictly a resource enforces its fence."""

from collections.abc import Awaitable, Callable
from typing import Any

import pytest

from fencepost.api.handlers.fences import ModeCalls
from fencepost.api.method import to_wire
from fencepost.api.resources import SetMode
from fencepost.base.errors import CommandInvalid, FencepostError, ModeUnsupported, NotFound, NotLeader
from fencepost.base.token import FencingToken
from fencepost.outbox.dispatch.authority import Authority
from fencepost.outbox.dispatch.context import ManagedResource
from fencepost.outbox.dispatch.definition import Definition
from fencepost.outbox.dispatch.measures import ResourceMeasures
from fencepost.outbox.dispatch.modes import seen_mode
from fencepost.outbox.resource import OFF, FenceMode, ModeReport
from fencepost.resources.file.adapter import FileResource
from fencepost.resources.http.adapter import HttpResource
from fencepost.resources.python.adapter import PythonResource
from fencepost.resources.redis.adapter import RedisResource
from fencepost.resources.s3.adapter import S3Resource


class Plain:
    """A resource whose kind has no fence modes."""

    def __init__(self, kind: str) -> None:
        self.kind = kind

    async def open(self) -> None: ...


class Modal(Plain):
    mode_seen: ModeReport | None = OFF

    async def mode(self) -> ModeReport:
        return OFF

    async def set_mode(self, token: FencingToken, holder: str, mode: FenceMode, quiet_ns: int) -> ModeReport:
        self.asked = (token, holder, mode, quiet_ns)
        return OFF._replace(mode=mode)


class Now:
    """An effects runtime that runs the work synchronously."""

    def run(self, work: Callable[[], Awaitable[Any]], done: Callable[[Any, BaseException | None], None]) -> None:
        made = work()
        try:
            made.send(None)
        except StopIteration as ended:
            done(ended.value, None)


def calls(resource: Any, authority: Authority | None = None) -> ModeCalls:
    managed = ManagedResource(Definition(resource), ResourceMeasures(lambda: 0))
    return ModeCalls({"r": managed}, Now(), lambda: authority, lambda: 7)


def leading() -> Authority:
    return Authority(FencingToken(1, 2), "n1", lambda: True)


def ask(made: ModeCalls, **parameters: Any) -> dict[str, Any]:
    heard: list[Any] = []
    made.mode(SetMode.parse({"resource": "r", **parameters}), lambda body, error: heard.append((body, error)))
    ((body, error),) = heard
    assert error is None
    return dict(to_wire(body))


@pytest.mark.parametrize("adapter", [FileResource, HttpResource, PythonResource, RedisResource, S3Resource])
@pytest.mark.parametrize("wanted", ["", "observe"])
def test_resource_kind_without_fence_modes_explains_why_and_suggests_an_alternative(adapter, wanted: str) -> None:
    kind = adapter.kind
    resource = Plain(kind)
    why, instead = resource.no_modes = adapter.no_modes
    with pytest.raises(ModeUnsupported, match=f"is of kind {kind} and has no mode: {why[:20]}") as told:
        ask(calls(resource), mode=wanted)
    assert (told.value.code, told.value.next_step) == ("MODE_UNSUPPORTED", instead)
    assert seen_mode(Plain(kind)) is None


def test_resource_that_reports_no_fence_mode_is_treated_as_having_none() -> None:
    resource = Modal("http")
    resource.mode_seen = None
    with pytest.raises(ModeUnsupported, match="is of kind http"):
        ask(calls(resource))
    assert seen_mode(resource) is None


def test_only_the_leader_sets_a_resources_fence_mode_and_any_node_reads_it() -> None:
    resource = Modal("sqlite")
    assert ask(calls(resource))["mode"] == "off"
    for authority in (None, leading()):
        if authority is not None:
            authority.revoke()
        with pytest.raises(NotLeader):
            ask(calls(resource, authority), mode="observe")
    assert ask(calls(resource, leading()), mode="observe", quiet_ns=5)["now_ns"] == 7
    assert resource.asked == (FencingToken(1, 2), "n1", FenceMode.OBSERVE, 5)


@pytest.mark.parametrize(
    ("parameters", "error"),
    [({"resource": "x"}, NotFound), ({"mode": "off"}, CommandInvalid), ({"mode": "loud"}, CommandInvalid)],
)
def test_invalid_requests_to_change_a_fence_mode_are_refused(
    parameters: dict[str, Any], error: type[FencepostError]
) -> None:
    with pytest.raises(error):
        ask(calls(Modal("sqlite"), leading()), **parameters)


def test_invalid_fence_mode_report_from_a_resource_does_not_break_the_status() -> None:
    resource = Modal("sqlite")
    for report in ("junk", resource.mode_seen._replace(unfenced=None)):
        resource.mode_seen = report
        assert seen_mode(resource) is None
