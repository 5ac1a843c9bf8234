"""A blocking client: the async one, on an event loop in a background thread."""

import asyncio
import functools
import weakref
from collections.abc import Callable, Coroutine, Iterable, Iterator, Sequence
from concurrent.futures import Future
from contextlib import AbstractContextManager
from itertools import chain
from typing import Any, Concatenate, Self, overload

from ..api.commands import CommandSummary
from ..base.errors import FencepostError
from ..base.forks import PerProcess
from ..base.loop_thread import LoopStopped, LoopThread
from ..base.times import Duration
from ..outbox.requests import Answer, Wait
from ..transport.tls.credentials import Credentials
from .api import TTL_S, Client
from .command import Command, WaitName
from .listing import Listing
from .requests import closed_error
from .sync_bulk import submit_blocking
from .sync_holder import SyncLeader, lead_blocking
lazy from ..api.proposals.codec import Codec
lazy from .log.sync import SyncLog


def _blocking[**P, T](
    method: Callable[Concatenate[Client, P], Coroutine[Any, Any, T]],
) -> Callable[Concatenate[SyncClient, P], T]:
    @functools.wraps(method)
    def call(self: SyncClient, /, *args: P.args, **kwargs: P.kwargs) -> T:
        return self._wait_for(method(self._client, *args, **kwargs))

    return call


def _iterating[**P](
    method: Callable[Concatenate[Client, P], Listing],
) -> Callable[Concatenate[SyncClient, P], Iterator[CommandSummary]]:
    @functools.wraps(method)
    def call(self: SyncClient, /, *args: P.args, **kwargs: P.kwargs) -> Iterator[CommandSummary]:
        listing = method(self._client, *args, **kwargs)
        return chain.from_iterable(iter(lambda: self._wait_for(listing.next_page()), []))

    return call


class SyncClient:
    """:class:`Client` for Django, Flask and scripts: the same methods, arguments and errors, without ``await``.

    Create one and share it between threads. It may be created and used before a fork: each process starts its own
    background thread and connections on first use. Closing it is optional::

        client = SyncClient(["127.0.0.1:7101", "127.0.0.1:7102"])
        answer = client.submit(Command("op-1", "ledger", "credit", payload={"cents": 250}))
    """

    def __init__(
        self,
        endpoints: Sequence[str] | None = None,
        *,
        cluster_id: str = "",
        connect_timeout_s: Duration = 2.0,
        timeout_s: Duration = 30.0,
        unreachable_after_s: Duration | None = None,
        credentials: Credentials | None = None,
    ) -> None:
        self._client = Client(
            endpoints,
            cluster_id=cluster_id,
            connect_timeout_s=connect_timeout_s,
            timeout_s=timeout_s,
            unreachable_after_s=unreachable_after_s,
            credentials=credentials,
        )
        last = functools.partial(_finish, self._client)
        threads = self._threads = PerProcess(lambda: LoopThread("fencepost-client", last=last))
        weakref.finalize(self, lambda: threads.get().stop())

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Close this process's connections and thread. Requests already sent raise :class:`OutcomeUnknown`."""
        thread = self._threads.get()
        thread.stop()
        thread.join()

    @property
    def endpoints(self) -> list[str]:
        """The configured addresses, followed by the discovered ones."""
        return self._client.endpoints

    submit = _blocking(Client.submit)
    propose = _blocking(Client.propose)
    identity = _blocking(Client.identity)
    get = _blocking(Client.get)
    commands = _iterating(Client.commands)
    status = _blocking(Client.status)
    reload = _blocking(Client.reload)
    members = _blocking(Client.members)
    add_member = _blocking(Client.add_member)
    promote_member = _blocking(Client.promote_member)
    remove_member = _blocking(Client.remove_member)
    cancel = _blocking(Client.cancel)
    retry = _blocking(Client.retry)
    redrive = _blocking(Client.redrive)
    resolve = _blocking(Client.resolve)
    discard = _blocking(Client.discard)
    pause = _blocking(Client.pause)
    resume = _blocking(Client.resume)
    release_cluster = _blocking(Client.release_cluster)
    ask = _blocking(Client.ask)
    ask_all = _blocking(Client.ask_all)
    backup = _blocking(Client.backup)
    call = _blocking(Client.call)
    call_all = _blocking(Client.call_all)

    @overload
    def log(self) -> SyncLog[bytes]: ...

    @overload
    def log[T](self, record_type: type[T]) -> SyncLog[T]: ...

    @overload
    def log[T](self, *, codec: Codec[T]) -> SyncLog[T]: ...

    @overload
    def log(self, record_type: Any = ..., *, codec: Codec[Any] | None = ...) -> SyncLog[Any]: ...

    def log(self, record_type: Any = bytes, *, codec: Codec[Any] | None = None) -> SyncLog[Any]:
        """As :meth:`Client.log`."""
        return SyncLog(self._client.log(record_type, codec=codec), self._wait_for)

    def lead(
        self,
        scope: str,
        *,
        ttl_s: Duration = TTL_S,
        margin_s: Duration | None = None,
        holder: str = "",
        timeout_s: Duration | None = None,
    ) -> AbstractContextManager[SyncLeader]:
        """As :meth:`Client.lead`, except that losing the lease cannot interrupt the body: see :class:`SyncLeader`."""
        campaign = self._client.lead(scope, ttl_s=ttl_s, margin_s=margin_s, holder=holder, timeout_s=timeout_s)
        return lead_blocking(campaign, self._start)

    def submit_many[C: Command](
        self,
        commands: Iterable[C],
        *,
        wait: Wait | WaitName = Wait.DONE,
        window: int = 256,
        timeout_s: Duration | None = None,
    ) -> Iterator[tuple[C, Answer | FencepostError]]:
        """As :meth:`Client.submit_many`. ``commands`` is read on the calling thread, so it may use a database."""
        start = functools.partial(self._client._start, wait=wait, timeout_s=timeout_s)
        return submit_blocking(start, self._start, commands, window)

    def _wait_for[T](self, work: Coroutine[Any, Any, T]) -> T:
        future = self._start(work)
        try:
            return future.result()
        finally:
            future.cancel()  # After KeyboardInterrupt, stop retrying.

    def _start[T](self, work: Coroutine[Any, Any, T]) -> Future[T]:
        try:
            return self._threads.get().submit(work)
        except LoopStopped:
            raise closed_error() from None


async def _finish(client: Client) -> None:
    await client.close()
    # Closing has failed every request. Wait until the errors have reached the calling threads.
    await asyncio.gather(*asyncio.all_tasks() - {asyncio.current_task()}, return_exceptions=True)
