"""fencepost: a Raft log that carries a replicated outbox, fenced at the resource.

The names listed here are the public ones; everything else may change. They are loaded when first used, so that
``import fencepost`` costs nothing and brings in nothing. Type checkers and editors find them in ``__init__.pyi``.
"""

from __future__ import annotations

import os.path
from importlib import import_module

# One stat. Without it the first import from a link that git could not make ends in "No module
# named 'fencepost.raft'", which says nothing about the cause.
if os.path.isfile(os.path.join(os.path.dirname(__file__), "raft")):
    raise ImportError(
        "this checkout has no symbolic links (src/fencepost/raft is a text file): "
        "run `git config core.symlinks true` and `git checkout -- src`, or clone it again with links enabled"
    )

__version__ = "0.8.0"

_NAMES_BY_MODULE = {
    ".api.commands": ["CommandDecision", "CommandDetail", "CommandSummary", "FollowUpLink", "Transition"],
    ".api.hold": ["Released"],
    ".api.members": ["Member", "Membership"],
    ".api.records": ["LogInfo"],
    ".api.status": ["Status"],
    ".base.errors": [
        "Busy",
        "ChangeRefused",
        "ClientError",
        "ClusterMismatch",
        "CommandFailed",
        "CommandInvalid",
        "ConfigurationError",
        "DuplicateGeneration",
        "FenceError",
        "FencepostError",
        "FieldUnknown",
        "HandshakeRefused",
        "LeadershipLost",
        "LeaseLost",
        "LogRewound",
        "MachineTooOld",
        "ModeRefused",
        "ModeUnsupported",
        "NoEndpoint",
        "NoLeader",
        "NotCaughtUp",
        "NotFound",
        "NotLeader",
        "OffsetConflict",
        "OperationIdExpired",
        "OperationIdReused",
        "Outcome",
        "OutcomeUnknown",
        "ProposalAbandoned",
        "ProposalRejected",
        "RecordsTruncated",
        "ResourceUnavailable",
        "ResultLost",
        "ScopeHeld",
        "SnapshotFailed",
        "StaleLeader",
        "StateMismatch",
        "StorageError",
        "TlsFailed",
        "TokenMissing",
        "TooLarge",
        "TransferRefused",
        "TransportError",
        "WrongCluster",
        "WrongState",
    ],
    ".base.principal": ["PermissionDenied", "Unauthenticated"],
    ".base.token": ["FencingToken"],
    ".base.values": ["ExactNumber"],
    ".django.backend.public": ["add_django_functions", "django_migration", "with_django"],
    ".leases.state.token": ["ScopeToken"],
    ".outbox.handlers": ["ClaimContext", "EffectContext", "Permanent", "Retryable"],
    ".outbox.requests": ["Answer", "AnswerStatus", "Wait"],
    ".outbox.resource": [
        "Attempt",
        "AttemptOutcome",
        "AttemptStatus",
        "Fence",
        "Guarantee",
        "QueryResult",
        "QueryStatus",
        "Resource",
    ],
    ".outbox.state.command_state": ["CommandState"],
    ".outbox.state.on_end": ["OnEnd"],
    ".outbox.status": ["Finding", "Health", "HealthState", "Paused", "Severity"],
    ".raft.core.level": ["LevelTooLow", "UpgradeRefused"],
    ".resources.python.adapter": ["PythonEffect", "PythonResource"],
    ".application.definitions": ["Retry"],
    ".application.effects": ["Effect"],
    ".application.ending": ["Ending"],
    ".application.handle": ["Handle"],
    ".application.migrations": ["add_tables"],
    ".application.outbox": ["Outbox"],
    ".embedded.single": ["SingleNode"],
    ".application.worker.app": ["Worker"],
    ".server.config.settings": ["TlsSettings"],
    ".server.calls.enqueued_commands": ["EnqueuedCommand"],
    ".api.proposals.codec": ["Codec"],
    ".api.proposals.envelope": ["ProposalRetention"],
    ".embedded.log.log": ["Log"],
    ".embedded.node": ["Node"],
    ".machines.protocols": ["ApplyContext", "DiskStateMachine", "StateMachine"],
    ".embedded.settings": ["NodeSettings"],
    ".machines.sqlite.alchemy.public": ["alembic_upgrade", "schema_sql", "with_session"],
    ".machines.sqlite.machine": ["SqliteMachine"],
    ".server.values": ["Applied", "Committed", "Leadership", "LogEntry", "NodeStatus"],
    ".sources.enqueue": ["enqueue", "enqueue_async", "enqueue_cancel", "enqueue_cancel_async"],
    ".client.api": ["Client"],
    ".client.backup": ["Backup"],
    ".client.command": ["Command"],
    ".client.holder": ["Leader"],
    ".client.lease": ["LeaseState"],
    ".client.log.client": ["LogClient"],
    ".client.log.reading": ["Record"],
    ".client.log.sync": ["SyncLog"],
    ".client.proposed": ["Proposed"],
    ".client.sync": ["SyncClient"],
    ".client.sync_holder": ["SyncLeader"],
    ".transport.tls.credentials": ["Credentials"],
}
_MODULE_OF = {name: module for module, names in _NAMES_BY_MODULE.items() for name in names}

__all__ = sorted([*_MODULE_OF, "__version__"])


def __getattr__(name: str) -> object:
    if name not in _MODULE_OF:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    value = globals()[name] = getattr(import_module(_MODULE_OF[name], __name__), name)
    return value


def __dir__() -> list[str]:
    return list(__all__)
