"""fencepost: a Raft log that carries a replicated outbox, fenced at the resource.

The names below are the public ones; everything else may change. They are loaded when first used, so
that ``import fencepost`` costs nothing and brings in nothing.
"""

from __future__ import annotations

import os.path
from typing import TYPE_CHECKING, Any

# One stat. Without it the first import from a link that git could not make ends in "No module
# named 'fencepost.raft'", which says nothing about the cause.
if os.path.isfile(os.path.join(os.path.dirname(__file__), "raft")):
    raise ImportError(
        "this checkout has no symbolic links (src/fencepost/raft is a text file): "
        "run `git config core.symlinks true` and `git checkout -- src`, or clone it again with links enabled"
    )

__version__ = "0.4.0.dev0"

if TYPE_CHECKING:
    from .raft.api.commands import CommandDecision, CommandDetail, CommandSummary, FollowUpLink, Transition
    from .raft.api.health import Health, HealthState
    from .raft.api.members import Member, Membership
    from .raft.api.resources import Paused
    from .raft.api.status import Status
    from .raft.coordination.token import ScopeToken
    from .raft.core.command_state import CommandState
    from .raft.core.errors import (
        Busy,
        ChangeRefused,
        ClientError,
        ClusterMismatch,
        CommandFailed,
        CommandInvalid,
        ConfigurationError,
        DuplicateGeneration,
        FenceError,
        FencepostError,
        HandshakeRefused,
        LeadershipLost,
        LeaseLost,
        ModeRefused,
        ModeUnsupported,
        NoEndpoint,
        NoLeader,
        NotCaughtUp,
        NotFound,
        NotLeader,
        OperationIdExpired,
        OperationIdReused,
        Outcome,
        OutcomeUnknown,
        ResourceUnavailable,
        ResultLost,
        ScopeHeld,
        StaleLeader,
        StorageError,
        TlsFailed,
        TokenMissing,
        TooLarge,
        TransferRefused,
        TransportError,
        WrongCluster,
        WrongState,
    )
    from .raft.core.level import LevelTooLow, UpgradeRefused
    from .raft.core.on_end import OnEnd
    from .raft.core.token import FencingToken
    from .raft.handlers import ClaimContext, EffectContext, Permanent, Retryable
    from .raft.ports import (
        Answer,
        Answered,
        AnswerStatus,
        Attempt,
        AttemptOutcome,
        AttemptStatus,
        Fence,
        Found,
        Guarantee,
        QueryResult,
        QueryStatus,
        Resource,
        Wait,
    )
    from .raft.principal import PermissionDenied, Unauthenticated
    from .raft.values import ExactNumber
    from .resources.python.adapter import PythonEffect, PythonResource
    from .runtime.config import TlsSettings
    from .runtime.embedding.codec import Codec
    from .runtime.embedding.definitions import Retry
    from .runtime.embedding.effects import Effect, Ending
    from .runtime.embedding.envelope import ProposalRetention, Retention
    from .runtime.embedding.handle import Handle
    from .runtime.embedding.machine import StateMachine
    from .runtime.embedding.node import Node
    from .runtime.embedding.outbox import Outbox
    from .runtime.embedding.settings import NodeSettings
    from .runtime.embedding.values import Applied, Committed, Leadership, LogEntry, NodeStatus
    from .runtime.sources.enqueue import enqueue, enqueue_async
    from .runtime.worker.app import Worker
    from .transport.client.api import Client
    from .transport.client.backup import Backup
    from .transport.client.command import Command
    from .transport.client.holder import Leader
    from .transport.client.lease import LeaseState
    from .transport.client.sync import SyncClient
    from .transport.client.sync_holder import SyncLeader
    from .transport.tls.credentials import Credentials


__all__ = [
    "Answer",
    "AnswerStatus",
    "Answered",
    "Applied",
    "Attempt",
    "AttemptOutcome",
    "AttemptStatus",
    "Backup",
    "Busy",
    "ChangeRefused",
    "ClaimContext",
    "Client",
    "ClientError",
    "ClusterMismatch",
    "Codec",
    "Command",
    "CommandDecision",
    "CommandDetail",
    "CommandFailed",
    "CommandInvalid",
    "CommandState",
    "CommandSummary",
    "Committed",
    "ConfigurationError",
    "Credentials",
    "DuplicateGeneration",
    "Effect",
    "EffectContext",
    "Ending",
    "ExactNumber",
    "Fence",
    "FenceError",
    "FencepostError",
    "FencingToken",
    "FollowUpLink",
    "Found",
    "Guarantee",
    "Handle",
    "HandshakeRefused",
    "Health",
    "HealthState",
    "Leader",
    "Leadership",
    "LeadershipLost",
    "LeaseLost",
    "LeaseState",
    "LevelTooLow",
    "LogEntry",
    "Member",
    "Membership",
    "ModeRefused",
    "ModeUnsupported",
    "NoEndpoint",
    "NoLeader",
    "Node",
    "NodeSettings",
    "NodeStatus",
    "NotCaughtUp",
    "NotFound",
    "NotLeader",
    "OnEnd",
    "OperationIdExpired",
    "OperationIdReused",
    "Outbox",
    "Outcome",
    "OutcomeUnknown",
    "Paused",
    "Permanent",
    "PermissionDenied",
    "ProposalRetention",
    "PythonEffect",
    "PythonResource",
    "QueryResult",
    "QueryStatus",
    "Resource",
    "ResourceUnavailable",
    "ResultLost",
    "Retention",
    "Retry",
    "Retryable",
    "ScopeHeld",
    "ScopeToken",
    "StaleLeader",
    "StateMachine",
    "Status",
    "StorageError",
    "SyncClient",
    "SyncLeader",
    "TlsFailed",
    "TlsSettings",
    "TokenMissing",
    "TooLarge",
    "TransferRefused",
    "Transition",
    "TransportError",
    "Unauthenticated",
    "UpgradeRefused",
    "Wait",
    "Worker",
    "WrongCluster",
    "WrongState",
    "__version__",
    "enqueue",
    "enqueue_async",
]

_HOMES = {
    "Answer": "raft.ports",
    "AnswerStatus": "raft.ports",
    "Answered": "raft.ports",
    "Applied": "runtime.embedding.values",
    "Attempt": "raft.ports",
    "AttemptOutcome": "raft.ports",
    "AttemptStatus": "raft.ports",
    "Backup": "transport.client.backup",
    "ClaimContext": "raft.handlers",
    "Client": "transport.client.api",
    "Codec": "runtime.embedding.codec",
    "Command": "transport.client.command",
    "CommandDecision": "raft.api.commands",
    "CommandDetail": "raft.api.commands",
    "CommandState": "raft.core.command_state",
    "CommandSummary": "raft.api.commands",
    "Committed": "runtime.embedding.values",
    "Credentials": "transport.tls.credentials",
    "Effect": "runtime.embedding.effects",
    "Ending": "runtime.embedding.effects",
    "FollowUpLink": "raft.api.commands",
    "OnEnd": "raft.core.on_end",
    "EffectContext": "raft.handlers",
    "ExactNumber": "raft.values",
    "Fence": "raft.ports",
    "FencingToken": "raft.core.token",
    "Found": "raft.ports",
    "Guarantee": "raft.ports",
    "Handle": "runtime.embedding.handle",
    "Leader": "transport.client.holder",
    "Leadership": "runtime.embedding.values",
    "LeaseState": "transport.client.lease",
    "LevelTooLow": "raft.core.level",
    "LogEntry": "runtime.embedding.values",
    "Health": "raft.api.health",
    "HealthState": "raft.api.health",
    "Member": "raft.api.members",
    "Membership": "raft.api.members",
    "Node": "runtime.embedding.node",
    "NodeSettings": "runtime.embedding.settings",
    "NodeStatus": "runtime.embedding.values",
    "Outbox": "runtime.embedding.outbox",
    "Worker": "runtime.worker.app",
    "Permanent": "raft.handlers",
    "PermissionDenied": "raft.principal",
    "ProposalRetention": "runtime.embedding.envelope",
    "PythonEffect": "resources.python.adapter",
    "PythonResource": "resources.python.adapter",
    "QueryResult": "raft.ports",
    "Paused": "raft.api.resources",
    "QueryStatus": "raft.ports",
    "Resource": "raft.ports",
    "Retention": "runtime.embedding.envelope",
    "Retry": "runtime.embedding.definitions",
    "Retryable": "raft.handlers",
    "ScopeToken": "raft.coordination.token",
    "StateMachine": "runtime.embedding.machine",
    "Status": "raft.api.status",
    "SyncClient": "transport.client.sync",
    "SyncLeader": "transport.client.sync_holder",
    "TlsSettings": "runtime.config",
    "Transition": "raft.api.commands",
    "Unauthenticated": "raft.principal",
    "UpgradeRefused": "raft.core.level",
    "Wait": "raft.ports",
    "enqueue": "runtime.sources.enqueue",
    "enqueue_async": "runtime.sources.enqueue",
}
"""Where a public name lives, if not in ``raft.core.errors``."""


def __getattr__(name: str) -> Any:
    if name not in __all__:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    from importlib import import_module

    value = getattr(import_module(f".{_HOMES.get(name, 'raft.core.errors')}", __name__), name)
    globals()[name] = value
    return value


def __dir__() -> list[str]:
    return sorted(__all__)
