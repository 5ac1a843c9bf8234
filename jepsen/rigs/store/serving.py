"""The part of a program that the rig talks to: its arguments, its log, and one JSON request for each connection."""

import argparse
import asyncio
import json
import os
import signal
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, closing, suppress
from pathlib import Path
from typing import Any

import structlog

from fencepost import FencepostError, MachineTooOld, Node

TOO_OLD = "program_too_old"


def arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser()
    parser.add_argument("--config", type=Path, required=True)
    parser.add_argument("--state", type=Path, required=True, help="the folder for the machine's files")
    parser.add_argument("--port", type=int, required=True)
    parser.add_argument("--release", type=int, required=True)
    return parser.parse_known_args()[0]  # The cluster also passes the words "node start".


@asynccontextmanager
async def listening(
    respond: Callable[[asyncio.StreamReader, asyncio.StreamWriter], Awaitable[None]], port: int
) -> AsyncIterator[asyncio.Server]:
    with closing(await asyncio.start_server(respond, "127.0.0.1", port)) as server:
        try:
            yield server
        finally:
            # asyncio prints a traceback if a server closes between accepting a connection and making its transport.
            asyncio.get_running_loop().remove_reader(server.sockets[0].fileno())
            await asyncio.sleep(0)


async def serve(
    node: Node[Any, Any],
    port: int,
    answer: Callable[[Any], Awaitable[Any]],
    beside: Callable[[], Awaitable[None]] | None = None,
) -> None:
    """Run the node and ``beside``, and answer requests until SIGTERM. Raises the error that stops the node."""
    steps = structlog.processors
    structlog.configure([steps.add_log_level, steps.TimeStamper("iso"), steps.format_exc_info, steps.JSONRenderer()])
    # The default logger may write a line and its end separately, and a kill between them would join two lines.
    structlog.configure(logger_factory=structlog.WriteLoggerFactory())

    async def respond(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with closing(writer), suppress(ConnectionError, asyncio.IncompleteReadError, asyncio.CancelledError):
            request = json.loads(await reader.readuntil())
            try:
                response = {"result": await answer(request)}
            except Exception as error:  # The client judges every error. A cancellation is not caught here.
                code = error.code if isinstance(error, FencepostError) else type(error).__name__
                response = {"error": code, "message": str(error)}
            writer.write(json.dumps(response).encode() + b"\n")

    terminated = asyncio.Event()
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, terminated.set)
    try:
        async with node, listening(respond, port):
            ends = [asyncio.ensure_future(node.stopped()), asyncio.ensure_future(terminated.wait())]
            ends += [asyncio.ensure_future(beside())] if beside else []
            done, pending = await asyncio.wait(ends, return_when=asyncio.FIRST_COMPLETED)
            for each in pending:
                each.cancel()
            await asyncio.gather(*done)
    except MachineTooOld as error:  # The story may have caused this, and each line of a traceback counts as an error.
        os.write(1, json.dumps({"event": TOO_OLD, "level": "error", "error": error.message}).encode() + b"\n")
        raise SystemExit(1) from error
