"""One connection to a Redis or Valkey server. It also checks whether the server stores writes durably."""

import asyncio
import hashlib
import re
from collections.abc import Collection, Sequence
from functools import cache
from typing import Any

lazy from redis.asyncio import ConnectionPool, SSLConnection
lazy from redis.asyncio.retry import Retry
lazy from redis.backoff import NoBackoff
lazy from redis.exceptions import NoPermissionError, ResponseError

from ...base.errors import ConfigurationError, Outcome, ResourceUnavailable
from ...base.private_parts import require_parts
from ..common.errors import library, unavailable
from ..common.server_url import place_of
from ..common.tls import ClientTls


class RedisConnection:
    """A connection that carries one request at a time.

    Only :meth:`open` reconnects, because a different server may answer and its settings must be checked first.
    """

    def __init__(
        self,
        name: str,
        url: str,
        *,
        connect_ns: int,
        answer_ns: int,
        assume_durable: bool,
        undo_probes: Sequence[Sequence[str]],
        tls: ClientTls | None = None,
    ) -> None:
        self._name = name
        self._url = url
        self._tls = tls
        self._connect_s = connect_ns / 1e9
        self._answer_s = answer_ns / 1e9
        self._assume_durable = assume_durable
        self._undo_probes = undo_probes
        self._connection: Any = None
        self.place = place_of(url)
        """Where the server is, without the password."""
        self.shortfall = "the server has not been asked yet"
        """Why this server may lose an acknowledged write or apply half an effect; empty if it cannot."""
        self.replicated = False
        """True if the server has replicas, or has recently had a replica."""

    async def open(self, *, examine: bool = False) -> None:
        """Connect if necessary. The server's settings are read on a new connection, or if ``examine`` is set."""
        try:
            if self._connection is None:
                self._connection, examine = await self._make(), True
                async with asyncio.timeout(self._connect_s):
                    await self._connection.connect()
            if examine:
                await self.examine()
        except BaseException as error:
            await self.drop()
            raise self._translate(error, "cannot be reached", Outcome.RETRY) from error

    async def _make(self) -> Any:
        library(self._name, "redis", "redis")
        try:
            pool = await pool_of(
                self._url,
                self._tls,
                retry=Retry(NoBackoff(), 0),
                socket_connect_timeout=self._connect_s,
                socket_timeout=None,
            )
            # Use the pool only to parse the URL. Connections that the pool manages would reconnect silently.
            return pool.make_connection()
        except ValueError:
            # Leave out the driver's message, which may quote the password.
            raise ConfigurationError(
                f"resource {self._name!r}: its url is not a Redis URL",
                next_step=f"redis://user:password@host:6379/0, in url_env of [resources.{self._name}]",
            ) from None

    async def examine(self) -> None:
        """Check the server's role and durability. Any reason why it may lose writes is stored in ``shortfall``."""
        info = _fields(await self.call("INFO"))
        if "sentinel" in (info.get("redis_mode"), info.get("server_mode")):
            raise ConfigurationError(
                f"resource {self._name!r}: {self.place} is a Sentinel, which is not supported",
                next_step="name the primary in its url, by an address that follows a failover",
            )
        if info.get("role") != "master":
            raise unavailable(
                self._name, f"{self.place} is a replica and does not accept writes", "name the primary in its url"
            )
        if info.get("cluster_enabled") == "1":
            raise ConfigurationError(
                f"resource {self._name!r}: {self.place} is a node of a Redis Cluster, which is not supported",
                next_step="use a separate server for fenced data",
            )
        self.replicated = _is_replicated(info)
        self.shortfall = await self._shortfall(info) or await self._cannot_undo()

    def note_replication(self, info: bytes) -> None:
        """Note whether the server has replicas. ``info`` is the reply to ``INFO replication``, or empty if denied."""
        if info:
            self.replicated = _is_replicated(_fields(info))

    async def arities(self, commands: Collection[str]) -> dict[str, int]:
        """How many words each command takes, its name included, as far as the server tells. -N means N or more."""
        await self.open()
        try:
            reply = await self.call("COMMAND", "INFO", *commands) if commands else []
        except BaseException as error:
            if _is_answer(error):
                return {}
            await self.drop()
            raise self._translate(error, "fails", Outcome.RETRY) from error
        return {each[0].decode().upper(): each[1] for each in reply if isinstance(each, list)}

    async def _cannot_undo(self) -> str:
        denied = []
        for words in self._undo_probes:
            try:
                await self.call(*words)
            except ResponseError as error:
                if isinstance(error, NoPermissionError) or "unknown command" in str(error):
                    denied.append(words[0])
        if not denied:
            return ""
        return f"the server denies {', '.join(denied)} (ACL or rename-command): a failed effect may stay partly applied"

    async def _shortfall(self, info: dict[str, str]) -> str:
        settings: dict[str, str] = {}
        try:
            for wanted in ("appendonly", "appendfsync", "no-appendfsync-on-rewrite", "maxmemory", "maxmemory-policy"):
                reply = await self.call("CONFIG", "GET", wanted)
                # A list in RESP2, a map in RESP3.
                pairs = reply.items() if isinstance(reply, dict) else zip(reply[0::2], reply[1::2], strict=True)
                settings.update({key.decode(): value.decode() for key, value in pairs})
        except Exception as error:
            if not _is_answer(error):
                raise
            # The user's assume_durable setting applies only to facts that the server does not reveal. A risk that the
            # server does report still lowers the guarantee.
            if info.get("maxmemory") != "0" and info.get("maxmemory_policy", "").startswith("allkeys"):
                return f"INFO shows maxmemory_policy {info['maxmemory_policy']}: the server may evict the fence"
            if info.get("aof_enabled") == "0":
                return "INFO shows aof_enabled 0: a crash loses acknowledged writes"
            if self._assume_durable:
                return ""
            return (
                f"the server does not report its persistence settings ({error}); if it syncs every write, "
                "set assume_durable = true"
            )
        if settings.get("maxmemory", "0") != "0" and settings.get("maxmemory-policy", "").startswith("allkeys"):
            raise ConfigurationError(
                f"resource {self._name!r}: {self.place} evicts keys when its memory is full "
                f"(maxmemory-policy {settings['maxmemory-policy']}), and with them the fence",
                next_step="set maxmemory-policy noeviction there, or use a separate server",
            )
        if settings.get("appendonly") != "yes":
            return f"appendonly is {settings.get('appendonly', 'unknown')}: a crash loses acknowledged writes"
        if settings.get("appendfsync") != "always":
            return (
                f"appendfsync is {settings.get('appendfsync', 'unknown')} and not always: a crash loses the last writes"
            )
        if settings.get("no-appendfsync-on-rewrite") == "yes":
            return "no-appendfsync-on-rewrite is yes: a crash during a background save loses the last writes"
        return ""

    # -- using -------------------------------------------------------------------------------------

    async def call(self, *words: Any) -> Any:
        """Send one command and return its reply. Raises the driver's errors."""
        connection = self._connection
        async with asyncio.timeout(self._answer_s):
            await connection.send_command(*words)
            return await connection.read_response()

    async def act(self, *words: Any) -> Any:
        """Connect if necessary and :meth:`call`. NOSCRIPT is raised unchanged. Other errors become
        :class:`ResourceUnavailable`, with outcome ``retry`` for a refusal and ``unknown`` for a lost reply."""
        await self.open()
        try:
            return await self.call(*words)
        except BaseException as error:
            if _is_answer(error) and str(error).upper().startswith(("NOSCRIPT", "NO MATCHING SCRIPT")):
                raise
            await self.drop()
            outcome = Outcome.RETRY if _is_answer(error) else Outcome.UNKNOWN
            raise self._translate(error, "fails", outcome) from error

    async def evaluate(self, script: str, keys: list[str], words: list[Any]) -> Any:
        try:
            return await self.act("EVALSHA", _sha1(script), len(keys), *keys, *words)
        except ResponseError:  # The server does not have the script, so nothing was executed.
            return await self.act("EVAL", script, len(keys), *keys, *words)

    def _translate(self, error: BaseException, what: str, outcome: Outcome) -> BaseException:
        """Convert a driver error. Cancellation and fencepost's errors pass unchanged."""
        if isinstance(error, ConfigurationError | ResourceUnavailable) or not isinstance(error, Exception):
            return error
        why = str(error) or type(error).__name__
        if (
            why.upper().startswith(("WRONGPASS", "NOAUTH", "INVALID USERNAME"))
            or "AUTH" in type(error).__name__.upper()
        ):
            return ConfigurationError(
                f"resource {self._name!r}: {self.place} refuses the connection: {why}",
                next_step=f"check url or url_env under [resources.{self._name}]",
            )
        return unavailable(
            self._name, f"{self.place} {what}: {why}", "check the server and the network", outcome=outcome
        )

    async def drop(self) -> None:
        connection, self._connection = self._connection, None
        if connection is not None:
            await connection.disconnect(nowait=True)


async def pool_of(url: str, tls: ClientTls | None, **options: Any) -> Any:
    """The driver's pool for a Redis or Valkey URL. Raises ValueError, which may quote the URL."""
    pool = ConnectionPool.from_url(re.sub("^valkey(?=s?://)", "redis", url), **options)
    pool.connection_kwargs["decode_responses"] = False  # Records are binary. The URL would override an argument.
    if tls is not None and tls.configured:
        require_parts(
            "redis.asyncio.connection",
            "SSLConnection._connection_arguments",
            otherwise="it would ignore the TLS settings, and trust the system's authorities",
        )
        context = await tls.context()

        class OwnContext(SSLConnection):
            """A connection with our SSL context. The driver's options can add a CA, but not replace the system's."""

            def _connection_arguments(self) -> Any:
                return {"host": self.host, "port": self.port, "ssl": context}

        pool.connection_class = OwnContext
    return pool


def _fields(info: bytes) -> dict[str, str]:
    lines = (line.partition(":") for line in info.decode(errors="replace").splitlines() if ":" in line)
    return {key: value for key, _, value in lines}


def _is_replicated(info: dict[str, str]) -> bool:
    """Whether the server has replicas, or keeps a backlog for a disconnected replica that a failover may promote."""
    return info.get("connected_slaves", "0") != "0" or info.get("repl_backlog_active") == "1"


def _is_answer(error: BaseException) -> bool:
    """Whether this is an error reply from the server."""
    return isinstance(error, ResponseError)


@cache
def _sha1(script: str) -> str:
    return hashlib.sha1(script.encode(), usedforsecurity=False).hexdigest()
