"""fencepost: a Raft log that carries a replicated outbox, fenced at the resource.

The names listed here are the public ones; everything else may change. They are loaded when first used, so that
``import fencepost`` costs nothing and brings in nothing.
"""

import os.path

lazy from .api.commands import CommandDecision, CommandDetail, CommandSummary, FollowUpLink, Transition
lazy from .api.hold import Released
lazy from .api.members import Member, Membership
lazy from .api.proposals.codec import Codec
lazy from .api.proposals.envelope import ProposalRetention
lazy from .api.records import LogInfo
lazy from .api.status import Status
lazy from .application.definitions import Retry
lazy from .application.effects import Effect
lazy from .application.ending import Ending
lazy from .application.handle import Handle
lazy from .application.migrations import add_tables
lazy from .application.outbox import Outbox
lazy from .application.worker.app import Worker
lazy from .base.errors import (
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
    FieldUnknown,
    HandshakeRefused,
    LeadershipLost,
    LeaseLost,
    LogFull,
    LogRewound,
    MachineTooOld,
    ModeRefused,
    ModeUnsupported,
    NoEndpoint,
    NoLeader,
    NotCaughtUp,
    NotFound,
    NotLeader,
    OffsetConflict,
    OperationIdExpired,
    OperationIdReused,
    Outcome,
    OutcomeUnknown,
    ProposalAbandoned,
    ProposalRejected,
    RecordsTruncated,
    ResourceUnavailable,
    ResultLost,
    ScopeHeld,
    SnapshotFailed,
    StaleLeader,
    StateMismatch,
    StorageError,
    TlsFailed,
    TokenMissing,
    TooLarge,
    TooManyFollowers,
    TransferRefused,
    TransportError,
    WrongCluster,
    WrongState,
)
lazy from .base.principal import PermissionDenied, Unauthenticated
lazy from .base.token import FencingToken
lazy from .base.values import ExactNumber
lazy from .client.api import Client
lazy from .client.backup import Backup
lazy from .client.command import Command
lazy from .client.holder import Leader
lazy from .client.lease import LeaseState
lazy from .client.log.client import LogClient
lazy from .client.log.reading import Record
lazy from .client.log.sync import SyncLog
lazy from .client.proposed import Proposed
lazy from .client.sync import SyncClient
lazy from .client.sync_holder import SyncLeader
lazy from .django.backend.public import add_django_functions, django_migration, with_django
lazy from .embedded.log.log import Log
lazy from .embedded.node import Node
lazy from .embedded.settings import NodeSettings
lazy from .embedded.single import SingleNode
lazy from .leases.state.token import ScopeToken
lazy from .machines.protocols import ApplyContext, DiskStateMachine, StateMachine
lazy from .machines.sqlite.alchemy.public import alembic_upgrade, schema_sql, with_session
lazy from .machines.sqlite.machine import SqliteMachine
lazy from .outbox.handlers import ClaimContext, EffectContext, Permanent, Retryable
lazy from .outbox.requests import Answer, AnswerStatus, Wait
lazy from .outbox.resource import (
    Attempt,
    AttemptOutcome,
    AttemptStatus,
    Fence,
    Guarantee,
    QueryResult,
    QueryStatus,
    Resource,
)
lazy from .outbox.state.command_state import CommandState
lazy from .outbox.state.on_end import OnEnd
lazy from .outbox.status import Finding, Health, HealthState, Paused, Severity
lazy from .raft.core.level import LevelTooLow, UpgradeRefused
lazy from .resources.python.adapter import PythonEffect, PythonResource
lazy from .server.calls.enqueued_commands import EnqueuedCommand
lazy from .server.config.settings import TlsSettings
lazy from .server.values import Applied, Committed, Leadership, LogEntry, NodeStatus
lazy from .sources.enqueue import enqueue, enqueue_async, enqueue_cancel, enqueue_cancel_async
lazy from .transport.tls.credentials import Credentials

# One stat. Without it the first import from a link that git could not make ends in "No module
# named 'fencepost.raft'", which says nothing about the cause.
if os.path.isfile(os.path.join(os.path.dirname(__file__), "raft")):
    raise ImportError(
        "this checkout has no symbolic links (src/fencepost/raft is a text file): "
        "run `git config core.symlinks true` and `git checkout -- src`, or clone it again with links enabled"
    )

__version__ = "0.9.0"

__all__ = [
    "Answer",
    "AnswerStatus",
    "Applied",
    "ApplyContext",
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
    "DiskStateMachine",
    "DuplicateGeneration",
    "Effect",
    "EffectContext",
    "Ending",
    "EnqueuedCommand",
    "ExactNumber",
    "Fence",
    "FenceError",
    "FencepostError",
    "FencingToken",
    "FieldUnknown",
    "Finding",
    "FollowUpLink",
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
    "Log",
    "LogClient",
    "LogEntry",
    "LogFull",
    "LogInfo",
    "LogRewound",
    "MachineTooOld",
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
    "OffsetConflict",
    "OnEnd",
    "OperationIdExpired",
    "OperationIdReused",
    "Outbox",
    "Outcome",
    "OutcomeUnknown",
    "Paused",
    "Permanent",
    "PermissionDenied",
    "ProposalAbandoned",
    "ProposalRejected",
    "ProposalRetention",
    "Proposed",
    "PythonEffect",
    "PythonResource",
    "QueryResult",
    "QueryStatus",
    "Record",
    "RecordsTruncated",
    "Released",
    "Resource",
    "ResourceUnavailable",
    "ResultLost",
    "Retry",
    "Retryable",
    "ScopeHeld",
    "ScopeToken",
    "Severity",
    "SingleNode",
    "SnapshotFailed",
    "SqliteMachine",
    "StaleLeader",
    "StateMachine",
    "StateMismatch",
    "Status",
    "StorageError",
    "SyncClient",
    "SyncLeader",
    "SyncLog",
    "TlsFailed",
    "TlsSettings",
    "TokenMissing",
    "TooLarge",
    "TooManyFollowers",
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
    "add_django_functions",
    "add_tables",
    "alembic_upgrade",
    "django_migration",
    "enqueue",
    "enqueue_async",
    "enqueue_cancel",
    "enqueue_cancel_async",
    "schema_sql",
    "with_django",
    "with_session",
]
