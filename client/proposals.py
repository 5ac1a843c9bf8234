"""Sends a client's proposals in the form that an embedded node gives them, and repeats those that have an id.

A cluster without a state machine takes plain bytes, and one with a machine refuses them. So a client sends bytes as
they are until it knows of a machine. For everything else it first asks the leader for its :class:`ProposalRules`.
"""

import asyncio
import math
from collections.abc import Callable
from contextlib import suppress
from functools import lru_cache
from typing import Any, NamedTuple

from ..api.proposals.codec import Codec, MsgpackCodec, checked, encoded
from ..api.proposals.envelope import (
    APPLIED,
    Envelope,
    ProposalRetention,
    as_resent,
    decode_names,
    decode_result,
    encode_envelope,
    looks_like_entry,
    wrap,
)
from ..api.proposals.fields import IN_MODELS, Fields
from ..api.proposals.results import IF_FORGOTTEN, error_for, undecodable
from ..api.proposals.rules import GetProposalRules, ProposalRules
from ..base.errors import (
    CommandInvalid,
    FencepostError,
    NoEndpoint,
    NoLeader,
    OperationIdExpired,
    OutcomeUnknown,
)
from ..outbox.requests import Answer, Wait
from .calls import RetryingCall
from .command import checked_proposal
from .engine import TIMEOUT_S_MAX, Engine
from .proposed import Proposed
from .requests import no_endpoint
from .uncertainty import RESEND_PAUSE_S, after_unknown

RULES_FRESH_S = 1.0
"""How long the leader's rules are cached. They include its commit index, and with an old one a retry would be refused
as expired too early."""
_RECONNECT_S = 0.1
_UNTYPED = MsgpackCodec[Any]()


class Proposal(NamedTuple):
    """The arguments of ``Client.propose``."""

    value: object
    operation_id: str
    result_type: Any
    commands: Codec[Any] | None
    results: Codec[Any] | None


class Proposer:
    """Proposes through one engine, and so on one event loop."""

    def __init__(self, engine: Engine) -> None:
        self._engine = engine
        self._now = asyncio.get_running_loop().time
        self._rules: ProposalRules | None = None
        """The leader's latest reply. None before the first."""
        self._fresh_until = -math.inf
        self._asking: asyncio.Task[FencepostError | None] | None = None

    async def propose(self, proposal: Proposal, timeout_s: float) -> Proposed[Any]:
        timeout_s = min(timeout_s, TIMEOUT_S_MAX)
        deadline = self._now() + timeout_s
        plain = _plain_bytes(proposal)
        if plain is not None and not (self._rules and self._rules.has_machine) and not looks_like_entry(plain):
            with suppress(CommandInvalid):
                return Proposed(*await self._send(plain, "", timeout_s))
        command, results = _encode(proposal, plain), _results_of(proposal)
        if self._now() >= self._fresh_until:
            await self._refresh(deadline, timeout_s)
        rules = self._rules
        if rules is None or not rules.has_machine:
            if plain is None:
                raise _no_machine()
            return Proposed(*await self._send(plain, "", self._left_s(deadline)))
        _require_codecs(proposal, rules)
        return await self._until_answered(proposal, command, results, rules, deadline)

    async def _until_answered(
        self, proposal: Proposal, command: bytes, results: Codec[Any], rules: ProposalRules, deadline: float
    ) -> Proposed[Any]:
        name, unknown = proposal.operation_id, None
        retention = ProposalRetention(rules.ids, rules.result_bytes, rules.seconds) if name else None
        entry = first = encode_envelope(Envelope(name, retention, command))
        kind: type = type(proposal.value)
        fields = _fields_of(kind) if proposal.commands is None else None
        dispensable = [IN_MODELS, *(fields.dispensable(command) if fields else ())]
        while True:
            try:
                answer = await self._send(checked_proposal(wrap(entry, dispensable)), name, self._left_s(deadline))
                return _proposed(answer, results)
            except OutcomeUnknown as error:
                if not name or self._now() >= deadline:
                    raise
                pause_s, unknown = RESEND_PAUSE_S if unknown else 0, error
            except FencepostError as error:
                failure = after_unknown(unknown, error)
                if unknown and isinstance(error, OperationIdExpired):
                    failure.next_step = IF_FORGOTTEN
                raise failure  # noqa: B904 - it stands for ``error``
            # The last try may have been applied, and its id forgotten since. Mark the retry as resent, so that it is
            # then refused instead of applied a second time.
            entry = as_resent(first, rules.commit_index)
            await asyncio.sleep(pause_s)

    def _send(self, data: bytes, operation_id: str, timeout_s: float) -> asyncio.Future[Answer]:
        return self._engine.start(int(Wait.DONE), data, operation_id, timeout_s, proposal=True)

    def _left_s(self, deadline: float) -> float:
        return max(deadline - self._now(), 0.001)

    async def _refresh(self, deadline: float, timeout_s: float) -> None:
        """Wait for the leader's rules. Concurrent callers share one request, and so keep their order."""
        endpoints, patience_s = self._engine.endpoints, self._engine.options.unreachable_after_s
        reached_at = self._now()
        while (left_s := deadline - self._now()) > 0:
            if self._asking is None or self._asking.done():
                self._asking = asyncio.create_task(self._ask(left_s), name="fencepost-proposal-rules")
            asking = self._asking
            await asyncio.wait({asking}, timeout=left_s)
            if not asking.done():
                break
            if (error := asking.result()) is None:
                return
            if not isinstance(error, NoEndpoint | NoLeader):
                raise error
            # Like a submission, wait for a cluster that is restarting.
            if endpoints.any_up:
                reached_at = self._now()
            elif patience_s is not None and self._now() - reached_at >= patience_s:
                raise no_endpoint(f"for {patience_s:g} s", endpoints)
            await asyncio.sleep(min(_RECONNECT_S, self._left_s(deadline)))
        within, safe = f"within {timeout_s:g} s", ", so nothing was committed; safe to retry"
        if not endpoints.any_up:
            raise no_endpoint(within, endpoints)
        raise (
            endpoints.overload()
            or endpoints.why_no_leader(safe)
            or NoLeader(f"no leader {within}{safe}", tried=endpoints.tried(), next_step="fencepost status")
        )

    async def _ask(self, timeout_s: float) -> FencepostError | None:
        """Fetch the rules. An error is returned and not raised, because no caller may be left to await this task."""
        request = GetProposalRules()
        try:
            reply = await RetryingCall(self._engine, request.method.name, {}, timeout_s).to_leader()
            self._rules = request.parse_reply(reply)
        except FencepostError as error:
            return error
        else:
            self._fresh_until = self._now() + RULES_FRESH_S if self._rules.has_machine else -math.inf
        return None


def proposer_of(engine: Engine) -> Proposer:
    if not isinstance(engine.proposer, Proposer):
        engine.proposer = Proposer(engine)
    return engine.proposer


def _plain_bytes(proposal: Proposal) -> bytes | None:
    """The proposal, if a cluster without a state machine can take it."""
    value, operation_id, *options = proposal
    if operation_id or options != [None] * 3 or not isinstance(value, bytes | bytearray | memoryview):
        return None
    return checked_proposal(value)


def _encode(proposal: Proposal, plain: bytes | None) -> bytes:
    if proposal.commands is not None:
        return checked(proposal.commands, proposal.value, "proposal")
    # The encoding does not depend on the proposal's type. Only the leader knows that type, and checks against it.
    return encoded(_UNTYPED, proposal.value if plain is None else plain, "proposal")


def _results_of(proposal: Proposal) -> Codec[Any]:
    if proposal.result_type is None:
        return proposal.results or _UNTYPED
    if proposal.results is not None:
        raise CommandInvalid("result_type and results are both given", next_step="leave one of them out")
    return _codec_of(proposal.result_type)


_codec_of: Callable[[Any], Codec[Any]] = lru_cache(256)(MsgpackCodec)


@lru_cache(256)
def _fields_of(kind: type) -> Fields | None:
    """The fields of a proposal's type, or None if it has none or they cannot be found.

    With None, no field is marked as dispensable, so the leader refuses a proposal with any field that it would drop.
    """
    try:
        fields = Fields(kind, in_models=True)
    except TypeError, ValueError, NameError:  # The annotations are unusable, but encoding works without them.
        return None
    return fields if fields.exist else None


def _require_codecs(proposal: Proposal, rules: ProposalRules) -> None:
    """Refuse to use msgpack if the nodes have their own codec, which might decode the bytes as a different value."""
    missing = ["commands="] if rules.custom_commands and proposal.commands is None else []
    missing += ["results="] if rules.custom_results and proposal.results is None else []
    if missing:
        raise CommandInvalid(
            "the cluster's state machine has a codec of its own",
            next_step=f"pass the same {' and '.join(missing)} as to Node",
        )


def _proposed(answer: Answer, results: Codec[Any]) -> Proposed[Any]:
    applied = decode_result(answer.result)
    if applied.status != APPLIED:
        raise error_for(applied)
    try:
        result = results.decode(applied.result)
    except Exception as error:  # A custom codec may raise anything.
        raise undecodable(applied, error) from error
    position = applied.index, applied.term, applied.replayed
    made: Proposed[Any] = Proposed(answer.request_id, answer.status, *position, "", result, "", "")
    if applied.reason_or_ids:
        made.command_ids = tuple(filter(None, decode_names(applied)[1]))
    return made


def _no_machine() -> CommandInvalid:
    return CommandInvalid(
        "this cluster has no state machine, so a proposal is bytes, without an id or a codec",
        next_step="run the nodes as Node(settings, machine), or submit a command",
    )
