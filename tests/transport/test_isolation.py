"""A request or answer that cannot be transferred fails without affecting others on the same connection."""

import asyncio
import socket
import struct

import pytest
from hypothesis import given
from hypothesis import strategies as st

from fencepost.base.errors import FencepostError, Outcome
from fencepost.client.api import Client
from fencepost.outbox.requests import Answer, AnswerStatus, ProposeRequest, SubmitRequest
from fencepost.transport import listener
from fencepost.transport.wire import codec
from fencepost.transport.wire.framing import BODY_BYTES_MAX, TRUNCATED, FrameDecoder, encode_frame
from fencepost.transport.wire.oversized import split_oversized

from ..damage import flipped
from .listener_helpers import HELLO, LimitedNode, bodies, connections_of
from .world import FakeNode, RawClient, command


def done(request_id, result=b"", detail=""):
    return Answer(request_id, AnswerStatus.DONE, 7, 1, False, "succeeded", result, "", detail)


@given(st.lists(st.binary(max_size=24), max_size=5), st.integers(1, 80))
def test_oversized_frames_are_truncated_however_the_stream_is_split(sent, step):
    decoder = FrameDecoder(8)
    decoder.head_bytes = 4
    stream = b"".join(encode_frame(33, body) for body in sent)
    frames = [frame for at in range(0, len(stream), step) for frame in decoder.feed(stream[at : at + step])]
    assert frames == [(33, body) if len(body) <= 8 else (33 + TRUNCATED, body[:4]) for body in sent]


def test_the_discarded_part_of_a_frame_is_checksummed():
    decoder = FrameDecoder(8)
    decoder.head_bytes = 4
    assert decoder.feed(flipped(encode_frame(33, bytes(20)), -1)) == []
    assert "checksum" in decoder.failure.message


def test_request_id_is_recovered_from_a_truncated_frame():
    small = SubmitRequest(1, 2, b"small")
    frame = codec.encode_submit([small, SubmitRequest(9, 2, bytes(500))])
    assert split_oversized(codec.FrameType.SUBMIT, frame[16:100]) == ([small], 9)
    assert split_oversized(codec.FrameType.CALL, codec.encode_call(5, "m", {"a": "x" * 500})[16:100]) == ([], 5)


async def test_oversized_proposal_is_refused_and_rest_of_batch_executed():
    batch = codec.encode_propose([ProposeRequest(1, b"before"), ProposeRequest(2, bytes(BODY_BYTES_MAX))])
    async with FakeNode() as node:
        raw = await RawClient.to(node.address)
        raw.send(HELLO)
        await raw.changes.until(lambda: raw.data)
        raw.send(batch)
        raw.send(codec.encode_propose([ProposeRequest(3, b"after")]))
        await raw.changes.until(lambda: len(answers_of(raw)) == 3)
        assert [each.status for each in answers_of(raw)] == [AnswerStatus.DONE, AnswerStatus.REFUSED, AnswerStatus.DONE]
        assert node.proposals == [b"before", b"after"]
        raw.close()


def answers_of(raw):
    return sorted(answer for body in bodies(raw.data) if isinstance(body, list) for answer in body)


async def test_an_answer_that_cannot_be_sent_is_unknown_and_the_rest_of_its_batch_arrives(monkeypatch):
    monkeypatch.setattr(listener, "BODY_BYTES_MAX", 1000)
    async with FakeNode() as node:
        node.submit = lambda to, _: to.answer([done(1), done(2, bytes(2000)), done(3, detail="file \udcff")])
        raw = await RawClient.to(node.address)
        raw.send(HELLO + codec.encode_submit([SubmitRequest(1, 2, b"")]))
        await raw.changes.until(lambda: len(answers_of(raw)) == 3)
        first, second, third = answers_of(raw)
        assert (first, second.status, third) == (done(1), AnswerStatus.UNKNOWN, done(3, detail="file \\udcff"))
        raw.close()


async def test_a_reply_that_cannot_be_encoded_fails_its_call_only():
    async with FakeNode() as node, Client([node.address]) as client:
        node.call = lambda to, request_id, method, _: to.reply(request_id, object() if method == "bad" else "fine")
        with pytest.raises(FencepostError, match="cannot be sent") as caught:
            await client.call("bad", {})
        assert caught.value.outcome is Outcome.UNKNOWN
        assert await client.call("good", {}) == "fine"
        assert node.gone == []


async def test_answers_larger_than_frame_or_buffer_are_delivered():
    result = bytes(1 << 20)
    async with LimitedNode(unread_bytes_max=1 << 16, sweep_s=60) as node, Client([node.address]) as client:
        node.script = lambda _node, _connection, request: done(request.request_id, result)
        answers = await asyncio.gather(*(client.submit(command(f"op-{number}")) for number in range(70)))
        assert all(answer.result == result for answer in answers)
        assert (await client.call("status", {}))["node_id"] == "n1"
        assert node.lines.names() == []


async def test_answering_a_client_that_has_just_reset_its_connection_does_not_raise():
    async with FakeNode(script=lambda *_: None) as node:
        with socket.create_connection(("127.0.0.1", int(node.address.rpartition(":")[2]))) as client:
            client.sendall(HELLO + codec.encode_submit([SubmitRequest(1, 2, b"")]))
            [connection] = await connections_of(node)
            client.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        for request_id in range(5):
            connection.answer([done(request_id, bytes(2 << 20))])
        await node.changes.until(lambda: node.gone)
