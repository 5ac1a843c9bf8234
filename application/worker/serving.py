"""The process of ``fencepost worker``."""

import importlib
import os
import signal
import socket
import sys
import traceback
from contextlib import closing
from functools import partial, reduce

from ...base.errors import ConfigurationError
from ...base.forks import handle_signal, withhold
from ...base.logs import get_logger
from ...resources.common.secret_files import SecretFile
from ...server.process.starting import Patience
from ...transport.descriptors import provide_descriptors
from ...transport.door import Door, port_name
from ..outbox import Outbox
from ..web_servers import load_django_urls
from .app import FILE_VARIABLE, HOW_TO_SET, Worker
from .server import WorkerServer

CONNECTIONS_EXPECTED = 2048

_LOG = get_logger("fencepost.worker")


def load_outbox(target: str, *, needs_handlers: bool = True) -> Outbox:
    """Import ``module:name``, also from the current directory. Raises :class:`ConfigurationError`."""
    module, _, name = target.partition(":")
    if not (module and name):
        raise ConfigurationError(f"{target!r} is not MODULE:OUTBOX", next_step="write it like shop.effects:outbox")
    sys.path.insert(0, os.getcwd())
    try:
        if os.environ.get("DJANGO_SETTINGS_MODULE"):
            importlib.import_module("django").setup()
        outbox = reduce(getattr, name.split("."), importlib.import_module(module))
    except Exception as error:
        if not isinstance(error, ModuleNotFoundError):
            # Log the whole traceback, since its messages cannot contain a payload yet.
            _LOG.error("import_failed", target=target, exception=traceback.format_exc())
        raise ConfigurationError(
            f"{target} cannot be imported: {type(error).__name__}: {error}",
            next_step="check the name, the current directory and PYTHONPATH; for Django, set DJANGO_SETTINGS_MODULE",
        ) from error
    load_django_urls(wait_s=None)
    found: object = outbox
    if not isinstance(found, Outbox) or (needs_handlers and not found._guarantees()):
        raise ConfigurationError(
            f"{target} is not an Outbox with handlers", next_step="name one on which outbox.handlers(...) was called"
        )
    return found


def _listen(outbox: Outbox, listen: str, insecure: bool) -> tuple[Worker, Door, socket.socket]:
    worker = Worker(outbox, allow_unsigned=True)
    remedy = f"{HOW_TO_SET}; or, on a network that you trust, pass --insecure"
    for_strangers = "give the worker and its resource a secret"
    door = Door(asks_everyone=worker._has_secret, insecure=insecure, remedy=remedy, for_strangers=for_strangers)
    host, _, port = listen.rpartition(":")
    try:
        family, _, _, _, address = socket.getaddrinfo(host.strip("[]"), int(port), type=socket.SOCK_STREAM)[0]
        door.check(port_name("worker's", listen), [str(address[0])])
        return worker, door, socket.create_server(address, family=family)
    except (OSError, UnicodeError) as error:
        raise ConfigurationError(f"cannot listen on {listen}: {error}", next_step="choose another --listen") from error


async def run_worker(outbox: Outbox, listen: str, start_wait_s: float | None, *, insecure: bool = False) -> int:
    """Serve until SIGTERM or SIGINT, and then finish the running calls. Raises :class:`ConfigurationError`."""
    provide_descriptors(connections=CONNECTIONS_EXPECTED, for_resources=0)
    secret_file = SecretFile(file) if (file := os.environ.get(FILE_VARIABLE)) else None
    begin = partial(_listen, outbox, listen, insecure)
    worker, door, listening = await Patience(start_wait_s).retry(begin, secrets_of=secret_file)
    withhold(listening)
    listening.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)  # Accepted sockets inherit the option.
    server = WorkerServer(worker.asgi(), door)

    def stop(number: int) -> None:
        if server.should_exit:
            os._exit(128 + number)
        _LOG.info("worker_stopping", calls=len(server.server_state.tasks))
        server.should_exit = True

    for number in (signal.SIGTERM, signal.SIGINT):
        handle_signal(number, partial(stop, number))
    with listening, closing(worker):
        _LOG.info("worker_started", listen=listen, resources=sorted(outbox._guarantees()))
        await server.serve([listening])
    return 0
