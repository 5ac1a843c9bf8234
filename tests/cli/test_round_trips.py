"""Values through every API of a real node, to a handler and back."""

import asyncio
import uuid
from dataclasses import dataclass
from decimal import Decimal
from typing import Any

import pytest
from hypothesis import example, given, settings

from fencepost import Client, Command, CommandInvalid, OperationIdReused, Outbox
from fencepost.base.values import DEPTH_MAX, dumps, parse
from fencepost.jepsen.rigs.nodes import LocalCluster
from tests.embedded.support import counting
from tests.server.elections import patient_leaders
from tests.strategies import exact, json_texts

from .running import environment, run

__all__ = ["patient_leaders"]

pytestmark = [pytest.mark.slow, pytest.mark.servers]

DEFINITIONS = """
[resources.mirror]
kind = "python"
guarantee = "keyed"
[resources.mirror.effects.echo]
handler = "mirror:echo"
"""
LONG = "[98765432109876543.21, 89490200001234567890]"


@pytest.fixture(scope="module")
def endpoint(tmp_path_factory):
    folder = tmp_path_factory.mktemp("mirror")
    (folder / "mirror.py").write_text("async def echo(context, payload):\n    return payload\n")
    path = {"PYTHONPATH": f"{folder}:{environment()['PYTHONPATH']}"}
    cluster = LocalCluster(folder / "c", nodes=["n1"], definitions=DEFINITIONS, environment=path)
    with asyncio.Runner(loop_factory=asyncio.new_event_loop) as runner:
        runner.run(cluster.__aenter__())
        try:
            cluster.start()
            runner.run(cluster.ready())
            yield cluster.endpoints["n1"]
        finally:
            runner.run(cluster.__aexit__(None, None, None))


def cli(endpoint, *words, **keywords):
    return run("--endpoints", endpoint, *words, **keywords)


async def submit_bytes(endpoint, operation_id, payload):
    async with Client([endpoint]) as client:
        return await client.submit(Command(operation_id, "mirror", "echo", "", payload))


@settings(max_examples=25)
@given(text=json_texts())
@example(text=LONG)
@example(text="[" * (DEPTH_MAX - 2) + LONG + "]" * (DEPTH_MAX - 2))
def test_values_come_back_exactly_through_submit_bulk_submit_and_the_client(endpoint, text):
    single = cli(endpoint, "submit", "-o", "json", "mirror", "echo", "--", text)
    assert exact(single.stdout)["result"] == exact(text)
    line = f'{{"id": "{(name := str(uuid.uuid4()))}", "v": {text}}}'
    assert cli(endpoint, "submit", "mirror", "echo", "--bulk", "-", input=line).exit_code == 0
    assert exact(cli(endpoint, "command", "show", name, "-o", "jsonl").stdout)["result"] == exact(line)
    assert exact(asyncio.run(submit_bytes(endpoint, uuid.uuid4(), text.encode())).result) == exact(text)


def test_long_numbers_keep_their_digits_in_every_output_format(endpoint):
    for output in ("table", "tsv", "jsonl"):
        assert LONG in cli(endpoint, "submit", "mirror", "echo", LONG, "--id", "long", "-o", output).stdout
        assert LONG in cli(endpoint, "command", "show", "long", "-o", output).stdout
    assert f'"result": {LONG}' in cli(endpoint, "command", "list", "--limit", "1000", "-o", "jsonl").stdout
    assert f'"payload": {LONG}' in cli(endpoint, "log", "tail", "-o", "jsonl").stdout


def test_a_payload_stored_with_rounded_numbers_still_matches_its_resubmission(endpoint):
    def submit(name, payload):
        return cli(endpoint, "submit", "mirror", "echo", payload, "--id", name, "-o", "json")

    asyncio.run(submit_bytes(endpoint, "old", b"[1.1,1000.0,9.876543210987654e+16]"))
    again = submit("old", "[1.10, 1e3, 98765432109876543.21]")
    assert exact(again.stdout)["replayed"]
    assert "rounded" in again.stderr
    line = '{"id": "old", "v": [1.10, 1e3, 98765432109876543.21]}'
    assert cli(endpoint, "submit", "mirror", "echo", "--bulk", "-", "--payload-field", "v", input=line).exit_code == 0
    assert submit("old", "[1.11, 1e3, 98765432109876543.21]").exit_code == 6
    assert [submit("new", f"98765432109876543.{cents}").exit_code for cents in (21, 210, 22)] == [0, 0, 6]


def mirror(payload_type):
    outbox, received = Outbox(), []
    outbox.handlers("mirror", guarantee="keyed")

    @outbox.effect("echo", resource="mirror", payload=payload_type)
    async def echo(context, payload):
        received.append(payload)
        return payload

    return outbox, echo, received


async def test_values_come_back_exactly_through_an_embedded_outbox(tmp_path):
    outbox, echo, _ = mirror(Any)
    loop = asyncio.get_running_loop()

    async def echoed(value):
        return await (await outbox.submit(echo, value, id=uuid.uuid4())).result()

    @settings(max_examples=40)
    @given(json_texts())
    @example(LONG)
    def round_trip(text):
        assert exact(dumps(asyncio.run_coroutine_threadsafe(echoed(parse(text)), loop).result())) == exact(text)

    async with counting(tmp_path, outbox=lambda: outbox):
        await asyncio.to_thread(round_trip)
        with pytest.raises(CommandInvalid, match=r"Infinity is not a JSON number at \$\.a"):
            await echoed({"a": 1e999})


@dataclass
class Order:
    amounts: list[Decimal]
    tags: set[str]


async def test_typed_payloads_keep_decimals_and_a_set_in_another_order_is_still_a_replay(tmp_path):
    outbox, echo, received = mirror(Order)
    amounts = [Decimal("1.10"), Decimal("98765432109876543.21")]
    async with counting(tmp_path, outbox=lambda: outbox) as cluster:
        address = cluster.settings_of("n1").client
        await submit_bytes(address, "numbers", b'{"amounts":[1.10,98765432109876543.21],"tags":["a","b","c"]}')
        await submit_bytes(address, "short", b'{"amounts":[0.1],"tags":[]}')
        await submit_bytes(address, "old", b'{"amounts":["1.10","98765432109876543.21"],"tags":["c","a","b"]}')
        order = Order(amounts, set("abc"))
        handle = await outbox.submit(echo, order, id="old")
        assert (await handle.committed()).replayed
        assert (await handle.result())["tags"] == ["a", "b", "c"]
        for other in (Order(amounts, set("abd")), Order(amounts[::-1], set("abc"))):
            with pytest.raises(OperationIdReused):
                await (await outbox.submit(echo, other, id="old")).committed()
    assert received == [order, Order([Decimal("0.1")], set()), order]
