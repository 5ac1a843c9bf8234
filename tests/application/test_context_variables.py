"""Which handlers see the context variables of the code that started the node."""

import contextvars

import pytest

from fencepost import Outbox

from ..embedded.support import counting

tenant = contextvars.ContextVar("tenant", default="none")


def plain(context, payload):
    seen = tenant.get()
    tenant.set("an earlier call")
    return seen


async def awaiting(context, payload):
    return plain(context, payload)


def decorated(context, payload):
    return awaiting(context, payload)


@pytest.mark.slow
@pytest.mark.parametrize("loop", ["own", "node"])
@pytest.mark.parametrize(
    ("inherit", "expected"),
    [(True, "starter starter starter"), (False, "none none none"), (None, "none starter none")],
)
async def test_what_a_plain_an_async_and_a_decorated_handler_start_with(tmp_path, loop, inherit, expected):
    outbox = Outbox(handlers_on=loop, inherit_context=inherit)
    outbox.handlers("shop", guarantee="keyed", concurrency=1)
    effects = [outbox.effect(resource="shop")(each) for each in (plain, awaiting, decorated)]
    tenant.set("starter")
    async with counting(tmp_path, outbox=lambda: outbox):
        tenant.set("submitter")
        seen = [await (await outbox.submit(each, {})).result() for each in effects * 2]
    assert seen == expected.split() * 2
