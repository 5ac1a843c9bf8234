"""The public names of :mod:`fencepost`. This file may contain nothing but imports, and is never imported itself.

The form ``Name as Name`` tells type checkers that the name is exported.
"""

from .raft.api.commands import (
    CommandDecision as CommandDecision,
    CommandDetail as CommandDetail,
    CommandSummary as CommandSummary,
    FollowUpLink as FollowUpLink,
    Transition as Transition,
)
from .raft.effects.status import Health as Health, HealthState as HealthState
from .raft.api.members import Member as Member, Membership as Membership
from .raft.effects.status import Paused as Paused
from .raft.api.status import Status as Status
from .raft.coordination.token import ScopeToken as ScopeToken
from .raft.core.command_state import CommandState as CommandState
from .raft.core.errors import (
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
    ResourceUnavailable as ResourceUnavailable,
    ResultLost as ResultLost,
    ScopeHeld as ScopeHeld,
    StaleLeader as StaleLeader,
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
from .raft.core.on_end import OnEnd as OnEnd
from .raft.core.token import FencingToken as FencingToken
from .raft.handlers import (
    ClaimContext as ClaimContext,
    EffectContext as EffectContext,
    Permanent as Permanent,
    Retryable as Retryable,
)
from .raft.ports import (
    Answer as Answer,
    Answered as Answered,
    AnswerStatus as AnswerStatus,
    Attempt as Attempt,
    AttemptOutcome as AttemptOutcome,
    AttemptStatus as AttemptStatus,
    Fence as Fence,
    Found as Found,
    Guarantee as Guarantee,
    QueryResult as QueryResult,
    QueryStatus as QueryStatus,
    Resource as Resource,
    Wait as Wait,
)
from .raft.principal import PermissionDenied as PermissionDenied, Unauthenticated as Unauthenticated
from .raft.values import ExactNumber as ExactNumber
from .resources.python.adapter import PythonEffect as PythonEffect, PythonResource as PythonResource
from .runtime.config import TlsSettings as TlsSettings
from .runtime.embedding.codec import Codec as Codec
from .runtime.embedding.definitions import Retry as Retry
from .runtime.embedding.effects import Effect as Effect, Ending as Ending
from .runtime.embedding.envelope import ProposalRetention as ProposalRetention, Retention as Retention
from .runtime.embedding.handle import Handle as Handle
from .runtime.embedding.machine import StateMachine as StateMachine
from .runtime.embedding.node import Node as Node
from .runtime.embedding.outbox import Outbox as Outbox
from .runtime.embedding.settings import NodeSettings as NodeSettings
from .runtime.embedding.values import (
    Applied as Applied,
    Committed as Committed,
    Leadership as Leadership,
    LogEntry as LogEntry,
    NodeStatus as NodeStatus,
)
from .runtime.sources.enqueue import enqueue as enqueue, enqueue_async as enqueue_async
from .runtime.worker.app import Worker as Worker
from .transport.client.api import Client as Client
from .transport.client.backup import Backup as Backup
from .transport.client.command import Command as Command
from .transport.client.holder import Leader as Leader
from .transport.client.lease import LeaseState as LeaseState
from .transport.client.sync import SyncClient as SyncClient
from .transport.client.sync_holder import SyncLeader as SyncLeader
from .transport.tls.credentials import Credentials as Credentials
