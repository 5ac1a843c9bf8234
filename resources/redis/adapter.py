"""A Redis or Valkey server as a resource. One atomic script checks the fence, deduplicates and applies.

It is ``fenced`` with ``appendonly yes`` and ``appendfsync always`` and no replicas. Otherwise a crash or a failover can
lose acknowledged writes, including the fence. It is then refused, or with ``allow_keyed`` reports ``keyed``.
"""

import asyncio
import time
from collections.abc import Callable, Mapping, Sequence
from typing import Any, ClassVar
from urllib.parse import parse_qs

from ...base.field_kinds import FieldKinds
from ...base.token import FencingToken
from ...outbox.capabilities import Binding
from ...outbox.resource import Attempt, AttemptOutcome, Fence, QueryResult
from ..common.adapter import LedgerAdapter, fence_of
from ..common.binding import try_each
from ..common.errors import unsafe_target
from ..common.ledger.query import UNKNOWN, answer
from ..common.ledger.records import StoredFence, check_fence, check_kept, check_release, log_refusal
from ..common.outcomes import (
    BEHIND,
    Known,
    doubt,
    failed,
    replay,
    replayed,
    succeeded,
    superseded,
    unknown_effect,
    waits,
)
from ..common.server_url import place_of
from ..common.templates.template import NotBindable
from . import script as script
from .connection import RedisConnection
from .effect import Template, result_json
from .numbers import check_numbers
lazy from .settings import Settings

_REMEDY = "correct that at the server, which needs appendonly yes and appendfsync always"


class RedisResource(LedgerAdapter):
    """A resource of kind ``redis``.

    A command that may have been applied is not retried after three quarters of ``forget_after_ns``. The guarantee
    depends on the server's settings, which are read at every connection and claim. It also depends on whether the
    server has replicas, which is checked with every batch.
    """

    kind: ClassVar[str] = "redis"
    no_modes = (
        "Redis has no triggers that see other programs' writes",
        "use ACL SETUSER to let only fencepost's user write the resource's keys",
    )

    def __init__(
        self,
        settings: Settings,
        cluster_id: str,
        environment: Mapping[str, str],
        *,
        time_ns: Callable[[], int] = time.time_ns,
    ) -> None:
        super().__init__(settings.name, settings.effects, cluster_id, settings.batch_limit, time_ns)
        self._settings = settings
        name = self.name
        self.dedupes_by_position = settings.forget_after_ns > 0
        prefix = script.key_prefix(name)
        self._keys = [prefix + key for key in script.KEYS]
        self._templates = {effect: Template(name, effect, each.commands) for effect, each in settings.effects.items()}
        undo = sorted({needed for each in self._templates.values() for needed in each.undo_commands})
        probes = [(command, f"{prefix}probe", *rest) for command, *rest in map(str.split, undo)]
        url = settings.address(environment)
        # The query may choose the database too, and for a Unix socket nothing else does.
        self._address = " ".join([place_of(url), *parse_qs(url.partition("?")[2]).get("db", ())])
        self._connection = RedisConnection(
            name,
            url,
            connect_ns=settings.connect_timeout_ns,
            answer_ns=settings.answer_timeout_ns,
            assume_durable=settings.assume_durable,
            undo_probes=probes,
            tls=settings.tls(environment),
        )
        self._lock = asyncio.Lock()

    @property
    def guarantee_reason(self) -> str:
        if self._settings.forget_after_ns:
            return "operations are forgotten after a while (forget_after)"
        return self._shortfall

    @property
    def _shortfall(self) -> str:
        """Why the server cannot be fenced; empty if it can."""
        if self._connection.replicated and not (self._settings.assume_no_failover or self._connection.shortfall):
            return (
                "the server is replicated, and a failover can lose acknowledged effects and the fence; if no replica "
                "is ever promoted, set assume_no_failover = true"
            )
        return self._connection.shortfall

    # -- the port ------------------------------------------------------------------------------------

    def _field_kinds(self, effect: str) -> FieldKinds:
        return self._templates[effect].field_kinds()

    async def _try_binding(self, effect: str, attempts: Sequence[Attempt]) -> Binding:
        return await try_each(lambda each: check_numbers(self._templates[effect].bind(each)), attempts)

    async def open(self) -> None:
        """Connect and read the server's settings. Raises :class:`ConfigurationError` or
        :class:`ResourceUnavailable`."""
        async with self._lock:
            await self._connection.open()
            templates = self._templates.items()
            arities = await self._connection.arities({name for _, each in templates for name, _ in each.lengths})
            self.unusable_effects = {effect: why for effect, each in templates if (why := each.misfit(arities))}

    def _check_safe(self) -> None:
        if self._shortfall and not self._settings.allow_keyed:
            raise unsafe_target(self.name, self._connection.place, self._shortfall, _REMEDY)

    async def claim(self, token: FencingToken, holder: str) -> Fence | None:
        async with self._lock:
            await self._connection.open(examine=True)
            stored, _ = await self._act(token, holder, None)
            self._claimed.made(token, holder)
        return fence_of(stored)

    async def _batch(self, token: FencingToken, holder: str, attempts: Sequence[Attempt]) -> list[AttemptOutcome]:
        async with self._lock:
            _, answers = await self._act(token, holder, [self._encode(attempt) for attempt in attempts])
        return [_outcome(attempt, *answer) for attempt, answer in zip(attempts, answers, strict=True)]

    async def query(self, attempt: Attempt) -> QueryResult:
        async with self._lock:
            *fence, partial, record = await self._connection.evaluate(
                script.QUERY, self._keys[:2], [attempt.operation_id]
            )
        claimed = self._claimed.held(self._stored(*fence))
        if claimed is None:
            return UNKNOWN
        if not record:
            return UNKNOWN if partial or self._settings.forget_after_ns else answer(attempt, None, claimed)
        kept = script.unpack(record)
        return answer(attempt, Known(kept[script.RECORD_DIGEST], result_json(kept[script.RECORD_RESULT])), claimed)

    async def _read_fence(self) -> StoredFence | None:
        async with self._lock:
            # Read the server's settings again. While no commands arrive, nothing else would notice that they have
            # changed.
            await self._connection.open(examine=True)
            return self._stored(*await self._connection.act("HMGET", self._keys[0], "cluster", "token", "holder"))

    async def release(self, token: FencingToken, holder: str, owner: str) -> bool:
        words = [self._cluster_id, script.token_text(token), holder, str(self._time_ns()), owner]
        async with self._lock:
            before = self._stored(*await self._connection.evaluate(script.RELEASE, self._keys, words))
        return check_release(self.name, before, self._cluster_id, owner)

    async def close(self) -> None:
        """Wait for the current call, then disconnect. Safe to call twice."""
        async with self._lock:
            await self._connection.drop()

    # -- the script --------------------------------------------------------------------------------

    def _encode(self, attempt: Attempt) -> list[Any]:
        """Encode an attempt for the script.

        An attempt that cannot be executed is sent with its error, because the fence check and deduplication take
        precedence over that error.
        """
        commands: list[list[bytes]] = []
        status, error = b"", ""
        template = self._templates.get(attempt.effect)
        if template is None:
            status, error = script.WAITS, unknown_effect(attempt).error
        else:
            try:
                commands = template.bind(attempt)
            except NotBindable as reason:
                status, error = script.FAILED, str(reason)
        if self._settings.forget_after_ns and attempt.age_ns > self._settings.forget_after_ns * 3 // 4:
            # Retries stop well before the ledger's record expires. The margin allows for clock error, because records
            # expire by the leaders' wall clocks and not by cluster time.
            status, error = script.DOUBTFUL, "an earlier attempt may have been applied, and be forgotten (forget_after)"
        head = [attempt.operation_id, attempt.digest, attempt.effect, attempt.lane, script.number(attempt.index)]
        return [*head, attempt.number, commands, status, error]

    async def _act(
        self, token: FencingToken, holder: str, attempts: list[list[Any]] | None
    ) -> tuple[StoredFence | None, list[tuple[bytes, bytes]]]:
        await self._connection.open()  # A new connection may lead to a server with other settings.
        self._check_safe()
        now_ns = self._time_ns()
        words = [
            self._cluster_id,
            script.token_text(token),
            holder,
            str(now_ns),
            "" if self._claimed.token is None else script.token_text(self._claimed.token),
            str((now_ns - self._settings.forget_after_ns) // 1_000_000) if self._settings.forget_after_ns else "",
            b"" if attempts is None else script.pack(attempts),
        ]
        code, *fence, answers, replication = await self._connection.evaluate(script.SCRIPT, self._keys, words)
        self._connection.note_replication(replication)
        stored = self._stored(*fence)
        if code != script.PASSED:
            log_refusal(self.name, code.decode(), token, len(attempts or ()))
            # The script returns only a status code. Repeat its fence check here, to raise the same errors as other
            # kinds do.
            if code == script.FORGOTTEN:
                check_kept(self.name, stored, self._claimed.token)
            check_fence(self.name, stored, self._cluster_id, token, holder)
            raise AssertionError(f"the script of resource {self.name!r} answers {code!r} to {token} over {stored}")
        return stored, answers

    def _stored(self, cluster: bytes, token: bytes, holder: bytes) -> StoredFence | None:
        return StoredFence(self.name, cluster.decode(), script.token_of(token), holder.decode()) if token else None


def _outcome(attempt: Attempt, status: bytes, value: bytes) -> AttemptOutcome:
    if status == script.APPLIED:
        return succeeded(result_json(value))
    if status == script.REPLAYED:
        return replayed(result_json(value))
    if status == script.REUSED:
        return replay(attempt, Known(b"another", b""))
    if status == script.SUPERSEDED:
        return superseded(attempt, int(value[script.NUMBER_WIDTH :]))
    why = value.decode(errors="replace")
    return {script.DOUBTFUL: doubt(why), script.FAILED: failed(why), script.WAITS: waits(why)}.get(status, BEHIND)
