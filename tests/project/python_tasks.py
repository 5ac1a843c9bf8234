"""The sections of docs/reference/python.md: the names for each task, in the order in which a user meets them."""

from typing import NamedTuple


class Task(NamedTuple):
    title: str
    text: str
    names: str
    module: str = "fencepost"


ERRORS = Task(
    "Handle errors",
    "[Errors](errors.md) has the remedy for each code.",
    "FencepostError Outcome ClientError FenceError TransportError",
)
"""This section also gets every exception that no other task lists."""

TASKS = (
    Task(
        "Declare effects and write handlers",
        "Start with [handlers and their outcomes](../handlers.md).",
        "Outbox Effect EffectContext Permanent Retryable Retry Ending OnEnd Guarantee FencingToken ClaimContext "
        "ExactNumber Handle Committed",
    ),
    Task(
        "Enqueue in your own transaction",
        "Start with [sources](../sources.md). A program that imports its effects calls `Effect.enqueue` instead.",
        "enqueue enqueue_async enqueue_cancel enqueue_cancel_async add_tables",
    ),
    Task(
        "Run an application",
        "Start with [going to production](../production.md). [`Node.single`](#nodesingle) runs it in one process.",
        "SingleNode Worker",
    ),
    Task(
        "Talk to a cluster",
        "Start with [the Python client](../client.md).",
        "Client SyncClient Credentials Command Wait Answer AnswerStatus CommandState Proposed",
    ),
    Task(
        "Inspect commands and clusters",
        "The methods of `Client` and `Node` return these.",
        "CommandSummary CommandDetail Transition FollowUpLink CommandDecision Status Health HealthState Finding "
        "Severity Membership Member Paused Backup Released",
    ),
    Task(
        "Embed a node",
        "Start with [embedding](../embedding.md).",
        "Node NodeSettings TlsSettings NodeStatus Leadership Applied EnqueuedCommand LogEntry ProposalRetention",
    ),
    Task(
        "Replicate a log",
        "Start with [a replicated log](../log.md).",
        "Log LogClient SyncLog Record LogInfo OffsetConflict RecordsTruncated LogRewound LogFull TooManyFollowers",
    ),
    Task(
        "Replicate a database",
        "Start with [SQLite](../sqlite.md) or [Django](django.md).",
        "SqliteMachine ApplyContext ProposalRejected ProposalAbandoned with_session schema_sql alembic_upgrade "
        "with_django django_migration add_django_functions",
    ),
    Task(
        "Write your own state machine",
        "Start with [your own state machine](../own-machine.md).",
        "StateMachine DiskStateMachine Codec",
    ),
    Task(
        "Lead and lock",
        "Start with [leading and locking](../leading.md). [`Client.lead`](#clientlead) acquires a scope.",
        "Leader SyncLeader LeaseState ScopeToken LeaseLost ScopeHeld",
    ),
    Task(
        "Guard your writes",
        "Start with [guards](../leading.md#guards).",
        "guard guard_async proxy_headers environment_token etcd_token",
        "fencepost.guards",
    ),
    Task(
        "Test your program",
        "Start with [testing](../testing.md).",
        "enqueued enqueued_async effect_context OutboxRunner Stuck check_state_machine StateMachineFaulty Cluster "
        "simulate effect_contract World ClaimedEffect Report CellReport Verdict ContractViolated NotShown",
        "fencepost.testing",
    ),
    Task(
        "Write a resource",
        "Start with [adding a kind of resource](../resources/add-a-resource.md).",
        "Resource Attempt AttemptOutcome AttemptStatus QueryResult QueryStatus Fence PythonResource PythonEffect",
    ),
    Task(
        "Register a kind of resource",
        "A registered kind can be named in a node's configuration.",
        "ResourceSettings ServerSettings Finding setting BOOL DURATION NAME PATH TEXT choice count size Template "
        "Values VARIABLE NotBindable succeeded failed again unknown unknown_effect",
        "fencepost.plugin",
    ),
    ERRORS,
)
