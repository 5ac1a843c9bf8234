# What type checkers and editors read instead of __init__.py, whose names are loaded lazily. A test compares the two.
# The form `Name as Name` tells them that the name is exported.

from .api.commands import (
    CommandDecision as CommandDecision,
    CommandDetail as CommandDetail,
    CommandSummary as CommandSummary,
    FollowUpLink as FollowUpLink,
    Transition as Transition,
)
from .api.hold import Released as Released
from .api.members import Member as Member, Membership as Membership
from .api.records import LogInfo as LogInfo
from .api.status import Status as Status
from .base.errors import (
    Busy as Busy,
    ChangeRefused as ChangeRefused,
    ClientError as ClientError,
    ClusterMismatch as ClusterMismatch,
    CommandFailed as CommandFailed,
    CommandInvalid as CommandInvalid,
    ConfigurationError as ConfigurationError,
    DuplicateGeneration as DuplicateGeneration,
    FenceError as FenceError,
    FencepostError as FencepostError,
    FieldUnknown as FieldUnknown,
    HandshakeRefused as HandshakeRefused,
    LeadershipLost as LeadershipLost,
    LeaseLost as LeaseLost,
    LogRewound as LogRewound,
    MachineTooOld as MachineTooOld,
    ModeRefused as ModeRefused,
    ModeUnsupported as ModeUnsupported,
    NoEndpoint as NoEndpoint,
    NoLeader as NoLeader,
    NotCaughtUp as NotCaughtUp,
    NotFound as NotFound,
    NotLeader as NotLeader,
    OffsetConflict as OffsetConflict,
    OperationIdExpired as OperationIdExpired,
    OperationIdReused as OperationIdReused,
    Outcome as Outcome,
    OutcomeUnknown as OutcomeUnknown,
    ProposalAbandoned as ProposalAbandoned,
    ProposalRejected as ProposalRejected,
    RecordsTruncated as RecordsTruncated,
    ResourceUnavailable as ResourceUnavailable,
    ResultLost as ResultLost,
    ScopeHeld as ScopeHeld,
    SnapshotFailed as SnapshotFailed,
    StaleLeader as StaleLeader,
    StateMismatch as StateMismatch,
    StorageError as StorageError,
    TlsFailed as TlsFailed,
    TokenMissing as TokenMissing,
    TooLarge as TooLarge,
    TransferRefused as TransferRefused,
    TransportError as TransportError,
    WrongCluster as WrongCluster,
    WrongState as WrongState,
)
from .base.principal import PermissionDenied as PermissionDenied, Unauthenticated as Unauthenticated
from .base.token import FencingToken as FencingToken
from .base.values import ExactNumber as ExactNumber
from .django.backend.public import add_django_functions as add_django_functions
from .django.backend.public import django_migration as django_migration
from .django.backend.public import with_django as with_django
from .leases.state.token import ScopeToken as ScopeToken
from .outbox.handlers import (
    ClaimContext as ClaimContext,
    EffectContext as EffectContext,
    Permanent as Permanent,
    Retryable as Retryable,
)
from .outbox.requests import Answer as Answer, AnswerStatus as AnswerStatus, Wait as Wait
from .outbox.resource import (
    Attempt as Attempt,
    AttemptOutcome as AttemptOutcome,
    AttemptStatus as AttemptStatus,
    Fence as Fence,
    Guarantee as Guarantee,
    QueryResult as QueryResult,
    QueryStatus as QueryStatus,
    Resource as Resource,
)
from .outbox.state.command_state import CommandState as CommandState
from .outbox.state.on_end import OnEnd as OnEnd
from .outbox.status import (
    Finding as Finding,
    Health as Health,
    HealthState as HealthState,
    Paused as Paused,
    Severity as Severity,
)
from .raft.core.level import LevelTooLow as LevelTooLow, UpgradeRefused as UpgradeRefused
from .resources.python.adapter import PythonEffect as PythonEffect, PythonResource as PythonResource
from .application.definitions import Retry as Retry
from .application.effects import Effect as Effect
from .application.ending import Ending as Ending
from .application.handle import Handle as Handle
from .application.migrations import add_tables as add_tables
from .application.outbox import Outbox as Outbox
from .embedded.single import SingleNode as SingleNode
from .application.worker.app import Worker as Worker
from .server.config.settings import TlsSettings as TlsSettings
from .server.calls.enqueued_commands import EnqueuedCommand as EnqueuedCommand
from .api.proposals.codec import Codec as Codec
from .api.proposals.envelope import ProposalRetention as ProposalRetention
from .embedded.log.log import Log as Log
from .embedded.node import Node as Node
from .machines.protocols import (
    ApplyContext as ApplyContext,
    DiskStateMachine as DiskStateMachine,
    StateMachine as StateMachine,
)
from .embedded.settings import NodeSettings as NodeSettings
from .machines.sqlite.alchemy.public import alembic_upgrade as alembic_upgrade
from .machines.sqlite.alchemy.public import schema_sql as schema_sql
from .machines.sqlite.alchemy.public import with_session as with_session
from .machines.sqlite.machine import SqliteMachine as SqliteMachine
from .server.values import (
    Applied as Applied,
    Committed as Committed,
    Leadership as Leadership,
    LogEntry as LogEntry,
    NodeStatus as NodeStatus,
)
from .sources.enqueue import (
    enqueue as enqueue,
    enqueue_async as enqueue_async,
    enqueue_cancel as enqueue_cancel,
    enqueue_cancel_async as enqueue_cancel_async,
)
from .client.api import Client as Client
from .client.backup import Backup as Backup
from .client.command import Command as Command
from .client.holder import Leader as Leader
from .client.lease import LeaseState as LeaseState
from .client.log.client import LogClient as LogClient
from .client.log.reading import Record as Record
from .client.log.sync import SyncLog as SyncLog
from .client.proposed import Proposed as Proposed
from .client.sync import SyncClient as SyncClient
from .client.sync_holder import SyncLeader as SyncLeader
from .transport.tls.credentials import Credentials as Credentials

__version__: str
