"""The public names of :mod:`fencepost`. This file may contain nothing but imports, and is never imported itself.

The form ``Name as Name`` tells type checkers that the name is exported.
"""

from .api.commands import (
    CommandDecision as CommandDecision,
    CommandDetail as CommandDetail,
    CommandSummary as CommandSummary,
    FollowUpLink as FollowUpLink,
    Transition as Transition,
)
from .outbox.status import Finding as Finding, Health as Health, HealthState as HealthState, Severity as Severity
from .api.members import Member as Member, Membership as Membership
from .outbox.status import Paused as Paused
from .api.status import Status as Status
from .leases.state.token import ScopeToken as ScopeToken
from .outbox.state.command_state import CommandState as CommandState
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
    ModeRefused as ModeRefused,
    ModeUnsupported as ModeUnsupported,
    NoEndpoint as NoEndpoint,
    NoLeader as NoLeader,
    NotCaughtUp as NotCaughtUp,
    NotFound as NotFound,
    NotLeader as NotLeader,
    OperationIdExpired as OperationIdExpired,
    OperationIdReused as OperationIdReused,
    Outcome as Outcome,
    OutcomeUnknown as OutcomeUnknown,
    ProposalRejected as ProposalRejected,
    ResourceUnavailable as ResourceUnavailable,
    ResultLost as ResultLost,
    ScopeHeld as ScopeHeld,
    SnapshotFailed as SnapshotFailed,
    StaleLeader as StaleLeader,
    MachineTooOld as MachineTooOld,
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
from .raft.core.level import LevelTooLow as LevelTooLow, UpgradeRefused as UpgradeRefused
from .outbox.state.on_end import OnEnd as OnEnd
from .base.token import FencingToken as FencingToken
from .outbox.handlers import (
    ClaimContext as ClaimContext,
    EffectContext as EffectContext,
    Permanent as Permanent,
    Retryable as Retryable,
)
from .outbox.requests import Answer as Answer, AnswerStatus as AnswerStatus, Wait as Wait
from .outbox.resource import (
    Answered as Answered,
    Attempt as Attempt,
    AttemptOutcome as AttemptOutcome,
    AttemptStatus as AttemptStatus,
    Fence as Fence,
    Found as Found,
    Guarantee as Guarantee,
    QueryResult as QueryResult,
    QueryStatus as QueryStatus,
    Resource as Resource,
)
from .base.principal import PermissionDenied as PermissionDenied, Unauthenticated as Unauthenticated
from .base.values import ExactNumber as ExactNumber
from .resources.python.adapter import PythonEffect as PythonEffect, PythonResource as PythonResource
from .runtime.config.settings import TlsSettings as TlsSettings
from .runtime.embedding.awaiting import EnqueuedCommand as EnqueuedCommand
from .runtime.embedding.codec import Codec as Codec
from .runtime.application.definitions import Retry as Retry
from .runtime.application.effects import Effect as Effect
from .runtime.application.ending import Ending as Ending
from .runtime.embedding.envelope import ProposalRetention as ProposalRetention, Retention as Retention
from .runtime.application.handle import Handle as Handle
from .runtime.embedding.protocols import (
    ApplyContext as ApplyContext,
    DiskStateMachine as DiskStateMachine,
    StateMachine as StateMachine,
)
from .runtime.embedding.node import Node as Node
from .runtime.embedding.sqlite.machine import SqliteMachine as SqliteMachine
from .runtime.application.outbox import Outbox as Outbox
from .runtime.embedding.settings import NodeSettings as NodeSettings
from .runtime.application.single import SingleNode as SingleNode
from .runtime.embedding.values import (
    Applied as Applied,
    Committed as Committed,
    Leadership as Leadership,
    LogEntry as LogEntry,
    NodeStatus as NodeStatus,
)
from .runtime.sources.enqueue import (
    enqueue as enqueue,
    enqueue_async as enqueue_async,
    enqueue_cancel as enqueue_cancel,
    enqueue_cancel_async as enqueue_cancel_async,
)
from .runtime.application.migrations import add_tables as add_tables
from .runtime.application.worker.app import Worker as Worker
from .transport.client.api import Client as Client
from .transport.client.backup import Backup as Backup
from .transport.client.command import Command as Command
from .transport.client.holder import Leader as Leader
from .transport.client.lease import LeaseState as LeaseState
from .transport.client.sync import SyncClient as SyncClient
from .transport.client.sync_holder import SyncLeader as SyncLeader
from .transport.tls.credentials import Credentials as Credentials
