"""The hand-written parts of docs/reference/. `test_reference.py` checks them against the source."""

CONFIGURATION = """\
Each node has a TOML file. `fencepost cluster init` writes it and `fencepost node check-config` validates it.
Durations and sizes include their unit (`"150ms"`, `"64MiB"`), paths are relative to the file, and unknown keys are
errors. A duration above 100 years counts as 100 years. Outside `[peers]` and the tables with a `NAME`,
`--set section.key=value` overrides the environment (`FENCEPOST_SECTION_KEY`), which overrides the file. A key that ends
in `_file` and has a twin in `_env` names a file instead of a variable. The file is read again when it changes.
"""

PEERS = """\
One `ID = "host:port"` line for each other node, giving its peer address. At a node's first start, these and the node
itself are the voters of a new cluster. Adding lines later adds no members; use `fencepost member add`.
"""

PROXY = """\
Read by [`fencepost proxy`](../resources/proxy.md), which ignores the file's other tables.
"""

CLIENT = """\
In order of precedence: flag, environment (such as `FENCEPOST_ENDPOINTS`), context, client file, default.
The client file is `fencepost.toml` in the working directory, or else `fencepost/config.toml` in the user's
configuration directory. These keys go under `[client]`, or under `[contexts.NAME]` for use with `--context NAME`.
`--context FILE` selects another file.
"""

OUTCOMES = """\
Each of these codes has an exception in Python, and there are [further codes](#further-codes). The
[outcome](../lifecycle.md#submitting) says whether the operation may have happened.
"""

JSON = """\
`-o json` prints one document; `-o jsonl` prints one per line, with lists split into rows. Each has
`"apiVersion": "fencepost/v1"` and a `kind`. Later versions may add fields but keep the existing ones. Tokens are
`{"incarnation": "1", "term": "7"}`, as strings because both are 64-bit. Timestamps end in `_ns` and count nanoseconds
since 1970. Errors, notices and progress go to stderr, one document per line.
"""

EXIT_CODES = {
    0: "Success",
    1: "A bug, a failed or full disk, an unavailable resource, or an undecided history",
    2: "Invalid usage or configuration",
    3: "No endpoint is reachable",
    4: "No leader or no majority; nothing was committed",
    5: "The outcome is unknown",
    6: "A conflict, such as a reused operation id or a command in the wrong state",
    7: "Not found",
    8: "A failed check or command, damaged data, or a rejection by a fence",
    9: "A TLS failure, a missing or revoked credential, or a missing right",
    130: "Interrupted by SIGINT",
    143: "Terminated by SIGTERM; a running node exits with 0 instead",
}

KINDS: dict[str, tuple[str, str]] = {
    "Status": (
        "`status`",
        "`feature_level`, `supported_level`, "
        "`leader` (null, or node, term, confirmed, agree, voters), `nodes` (one for each member and each other "
        "endpoint: endpoint, node, reachable, member, left_over, heard_by, version, data_bytes and more), "
        "`machine` (null, or version, supported, newest, held_back_by, needs_cluster_upgrade), "
        "`members` (voters, outgoing, learners, "
        "joint), `last_election`, `outbox` (null, or operations, forgotten, retention_ns, retention_count, "
        "done_watermark, forgotten_ids_ns, cluster_time_ns), `blocked_lanes`, `sources`, `clock`, `warnings`, "
        "`priorities` (by node: priority, waits_because)",
    ),
    "Definitions": ("`definitions`", "`toml`, `left_out`"),
    "DefinitionsCheck": ("`definitions --check`", "`file`, `ok`"),
    "SourceInit": ("`source init`", "`source`, `executed`, `sql`"),
    "Certificates": ("`cert issue`, `renew`, `show`", "`certificates` (file, name, roles, hosts, serial, expires_s)"),
    "Scope": (
        "`scope show`, `watch`",
        "scope, state, holder, token, ttl_s, since_ns, expires_in_s, waiters, checkpoint_bytes; `show` adds queue",
    ),
    "ScopeList": ("`scope list`", "`items`, each like Scope"),
    "ScopeResignation": ("`scope resign`", "scope, holder, token, dry_run"),
    "ClusterAccept": ("`cluster accept`", "accepted, forgotten, unfinished, commands"),
    "ClusterRedo": ("`cluster redo`", "redone, commands, skipped, behind_scheduled"),
    "ClusterAllow": ("`cluster allow`", "allowed, waiting"),
    "ClusterRelease": ("`cluster release`", "dry_run, was_held, sources, due, commands, settled, shared"),
    "LossList": ("`cluster losses`", "items, next_after"),
    "ClusterUpgrade": ("`cluster upgrade`", "previous_level, feature_level, dry_run"),
    "MachineStatus": ("`machine status`", "cluster_id, admitted, versions, members, findings, comparison"),
    "MachineDismissal": ("`machine dismiss`", "abandoned, abandoned_count, failed_migration, split, changed_results"),
    "Append": ("`record append`", "id, offset, records"),
    "LineAppend": ("`record append --lines`", "id, offset (null without a record), records, replayed"),
    "Record": (
        "`record follow`, `record read -o jsonl`",
        "offset, time_ns, key, stream and version (null without a stream), format, data",
    ),
    "RecordList": ("`record read`", "`items`, each like Record"),
    "LogInfo": ("`record info`", "first, last, records, size_bytes, cursor_count, restored_cursors"),
    "StreamInfo": ("`record info --stream`", "stream, version, first, records"),
    "Truncation": ("`record truncate`", "first, deleted, `unread`: how many records each cursor loses, dry_run"),
    "CursorList": ("`cursor list`", "`items`: name, offset, lag, truncated, restored"),
    "CursorChange": ("`cursor set`, `confirm`, `delete`", "name, offset, previous"),
    "DeliveryList": ("`delivery list`", "`items`: name, resource, effect, offset, lag, unfinished, restored"),
    "DeliveryChange": ("`delivery rebuild`, `skip`, `confirm`, `delete`", "name, offset, cancelled"),
    "MachineUpgrade": ("`machine upgrade`", "previous_version, version, reached, dry_run"),
    "MachineKeep": ("`machine keep`", "node, replaced, dry_run"),
    "MachineImport": (
        "`machine import`",
        "file, sha256, schema, findings (severity `error`, `rejects` or `note`; where; what), dry_run, directory, "
        "next; after an import, cluster_id, node, incarnation",
    ),
    "MachineExport": ("`machine export`", "file, cluster_id, incarnation, node, index, size_bytes, unchecked"),
    "MachineShrink": ("`machine shrink`", "members"),
    "Token": ("`token create`", "name, roles, token"),
    "TokenList": ("`token list`", "`tokens` (name, roles, created_ns, created_by), `revoked_certificates`"),
    "TokenRevocation": ("`token revoke`", "name"),
    "CertificateRevocation": ("`cert revoke`", "serial"),
    "Submission": ("`submit`", "id, resource, effect, lane, wait, state, replayed, index, term, result, error"),
    "SubmissionCheck": ("`submit --dry-run`", "id, state, replayed, replaces, error, unchecked"),
    "BulkSummary": (
        "`submit --bulk`",
        "`lines`, `submitted`, a count per outcome, `conflicts`, `resumed`, `replaced`, `failed_earlier`, "
        "`repeated`, `skipped`, `skipped_rows`, `sums` (by field: `all`, `accepted`), `formatted_numbers` and "
        "`ambiguous_dates` (the columns that are not plain), "
        "`stopped`, `cancelled`, `withdrawn`, `interrupted`, `unread`, `problems`, "
        "`reroutes` (switches between nodes), `longest_reroute_s`",
    ),
    "BulkCheck": (
        "`submit --bulk --dry-run`",
        "`lines`, `valid`, `repeated`, `refused`, `conflicts`, `new`, `replayed`, `replaced`, `failed_earlier`, "
        "`in_doubt`, `unchecked`, `skipped`, `skipped_rows`, `sums`, `stopped`, `problems`",
    ),
    "RequestProgress": ("`command cancel` and its like with a selection, stderr", "`ended`, `total`"),
    "BulkProgress": ("`submit --bulk`, stderr", "`ended`, `total`, a count per outcome"),
    "OperationId": ("`submit`, stderr", "`id`, before anything is sent"),
    "Command": ("`command show`", "the command, its `payload`, `waiting_reason`, and with `--history` its `history`"),
    "CommandList": ("`command list`", "`items`, `next_after_index`"),
    "CommandHistory": ("`command show --history -o tsv`", "the steps alone"),
    "CommandStep": ("`command watch`", "one step: index, time_ns, state, attempt, token, note"),
    "CommandDecision": (
        "`command cancel`, `retry`, `redrive`, `resolve`, `discard`",
        "`id`, `did`, `definite` (false if only requested), `state`, `attempt`, `error`",
    ),
    "CommandDecisionList": ("the same, with filters", "`action`, `dry_run`, `matched`, `counts`, `items`"),
    "CommandDismiss": ("`command dismiss`", "id, dismissed"),
    "ResourceRelease": ("`resource release`", "resource, owner, token, holder, released, dry_run"),
    "ResourceList": (
        "`resource list`",
        "`items`: name, kind, guarantee, activation, token, pending, in_flight, dead, in_doubt, last_error, health",
    ),
    "ResourcePause": ("`resource pause`, `resume`", "paused, changed, waiting, in_flight, in_flight_ids, warnings"),
    "NodeReload": (
        "`node reload`",
        "`unreachable`, `items`: node_id, dry_run, added, changed, removed, draining, needs_restart, warnings",
    ),
    "ResourceClaim": ("`resource claim`", "`resource`, `token`"),
    "ResourceFenceList": (
        "`resource fences`",
        "`items`: name, kind, guarantee, activation, token, leader_token, holder, error",
    ),
    "ResourceMode": (
        "`resource mode`",
        "resource, mode, since_ns, observed_ns, unfenced, would_reject, last_unfenced_ns, guarded, unguarded, now_ns",
    ),
    "Wait": ("`wait`", "`for`, `found`"),
    "Check": (
        "`check live`, `ready`, `lag`, `fences`, `quorum-critical`",
        "`check`, `ok`, `items`: name, ok, found, and what it was judged by (`live`: node, left_over, warning; `lag`: "
        "behind, part; `fences`: guarantee, token, leader_token; `quorum-critical`: left); for `quorum-critical` also "
        "`stateless`: why a member that was not counted has no usable state, by node",
    ),
    "ClusterEvent": (
        "`cluster events --follow`",
        "time_ns, event, node, term, index (null for what only a node remembers), resource, detail, and what belongs "
        "to the event: stages, returned, in_doubt, leader, target, reason, times, voters, outgoing, learners",
    ),
    "ClusterEventList": ("`cluster events`", "`items`"),
    "MemberList": (
        "`member list`",
        "`items`: node, part, leader, address, connected, match_index, behind, last_contact_s, silent_s; "
        "`configuration`, `configuration_index`, `committed`, `read`: consistency, applied_index, age_s",
    ),
    "MemberChange": (
        "`member add`, `promote`, `remove`",
        "`action`, `node`, `part`, `dry_run`, `index`, `term`, `configuration`, `warnings`",
    ),
    "MemberConfig": ("`member config`", "`node`, `file`, `next`, `needs_program` (your program must start the node)"),
    "LeadershipChange": (
        "`cluster transfer-leader`, `step-down`",
        "`leader`, `term`, `previous_leader`, `drained` (null if nothing was running), `seconds`",
    ),
    "ClusterRecover": (
        "`cluster recover`",
        "`directory`, `cluster_id`, `node`, `dry_run`, `previous_incarnation`, `incarnation`, `resumed`, `term`, "
        "`hold`, `commit_index`, `last_index`, `last_term`, `previous_configuration`, `configuration`, `warnings`",
    ),
    "SnapshotSave": (
        "`snapshot save`",
        "`file`, `cluster_id`, `incarnation`, `node`, `program`, `saved_ns`, `index`, `term`, `time_ns`, "
        "`configuration`, `configuration_index`, `size_bytes`, `checksum`",
    ),
    "SnapshotInspect": (
        "`snapshot inspect`",
        "the same, `verified`, `database` with what is `unchecked`, and `commands`: how many by resource and state",
    ),
    "SnapshotRestore": (
        "`snapshot restore`",
        "`directory`, `cluster_id`, `node`, `incarnation`, `instance_id`, `index`, `term`, `time_ns`, `configuration`, "
        "`configuration_index`, `size_bytes`, `checksum`, `drill`, `hold`, `next`",
    ),
    "LogVerify": (
        "`log verify`",
        "`directory`, `verified`, cluster_id, incarnation, node, instance_id, boot, term, voted_for, first_index, "
        "last_index, last_term, commit_index, torn_bytes, snapshot_index, snapshot_bytes",
    ),
    "Entry": (
        "`log get`, `log tail -f`",
        "index, term, entry_kind, time_ns, bytes, committed (null where it is not known), `content`: its type, and "
        "what is in it",
    ),
    "EntryList": ("`log tail`", "`items`"),
    "ClusterInit": ("`cluster init`", "`cluster_id`, `files`, `next`; `pages` with `--http` or `--tls`"),
    "Dev": ("`dev`", "`page`, `client`, `definitions`, `next`"),
    "NodeInit": ("`node init`", "`directory`, `cluster_id`, `node`, `instance_id`"),
    "NodeConfiguration": ("`node check-config`", "the effective settings"),
    "Explanation": ("`explain CODE`", "code, title, outcome, exit_code, text"),
    "ExplanationList": ("`explain`", "`items`"),
    "HistoryVerdict": (
        "`jepsen check -o jsonl`",
        "file, verdict, model, operations, keys, steps, `explanations`: key, verdict, order, state, blocked, remarks, "
        "steps, text",
    ),
    "HistoryVerdictList": ("`jepsen check`", "`items`"),
    "SeedResult": (
        "`jepsen run -o jsonl`, `jepsen replay`",
        "seed, verdict, about, nodes, hard_state, virtual_s, events, digest, `faults`, replay",
    ),
    "SeedResultList": ("`jepsen run`", "`items`"),
    "StorageVerdict": ("`debug storage-recover`", "verdict, acknowledged, second_crashes, `problems`"),
    "Demo": ("`demo`", "scenario, seed, holds, findings, folder"),
    "Error": ("any command, stderr", "`error`: code, message, outcome, committed, tried, next, exit_code"),
    "Notice": ("any command, stderr", "`message`"),
    "Warning": ("any command, stderr", "`message`"),
}

LIMIT_NOTES = {
    "Backlogs": """\
Two sets of limits apply to a resource's unfinished commands.

`max_pending` and `max_pending_size` apply to every new command, and are set for each resource. Scheduled commands have
a separate allowance of the same size. So have the commands behind them in their lanes, but all commands together may
use only twice the limits, apart from a tenth that is always left for due commands. Repeats, redrives and follow-ups
are never refused, but a command is refused while the resource of its follow-up is full. Resources that the leader does
not define share one set of default limits.

A source stops earlier, because its rows can wait in their table. Its limits are fixed. Commands that were submitted
directly count towards them, but are not refused by them.
""",
}
"""Text that precedes a table of :data:`LIMITS`."""

LIMITS = {
    "Commands": [
        ("outbox.state.codec:PAYLOAD_BYTES_MAX", "Payload", "COMMAND_INVALID"),
        ("base.values:DEPTH_MAX", "Nesting depth", "COMMAND_INVALID"),
        ("base.values:DIGITS_MAX", "Digits in an integer", "COMMAND_INVALID"),
        ("outbox.state.codec:OPERATION_ID_BYTES_MAX", "Operation id, in UTF-8", "COMMAND_INVALID"),
        ("outbox.state.codec:NAME_BYTES_MAX", "Resource or effect name", "COMMAND_INVALID"),
        ("outbox.state.codec:LANE_BYTES_MAX", "Lane", "COMMAND_INVALID"),
        ("base.metadata:ENTRIES_MAX", "Metadata entries", "COMMAND_INVALID"),
        ("base.metadata:KEY_BYTES_MAX", "Metadata key", "COMMAND_INVALID"),
        ("base.metadata:BYTES_MAX", "Metadata keys and values together", "COMMAND_INVALID"),
        (
            "resources.common.outcomes:RESULT_BYTES_MAX",
            "SQL or Redis result",
            "SQL: the command fails. Redis: applied, result dropped",
        ),
        ("resources.common.outcomes:RESULT_BYTES_MAX", "Handler result", "Applied, result dropped"),
        ("outbox.dispatch.calls.batch:ERROR_CHARACTERS_MAX", "Characters in an attempt's error", "Truncated"),
        ("outbox.state.bookkeeping:HISTORY_ROWS_MAX", "History rows kept per command", ""),
        ("outbox.dispatch.policy:RetryPolicy.lost_max", "Attempts lost with their leader", "In doubt"),
        ("api.many:IDS_MAX", "Ids in one `command.cancel_many` or its like", "COMMAND_INVALID"),
        ("api.many:RANGES_MAX", "Ranges in one `command.begin_cancel`", "COMMAND_INVALID"),
        ("api.many:SELECTIONS_MAX", "Selections that are being cancelled", "BUSY"),
        ("api.handlers.cancellations:REMEMBERED_MAX", "Ids in `command.cancellations`", "The oldest are left out"),
        ("cli.bulk.watch:SINGLES_MAX", "Rows of a bulk run that are cancelled one by one", "The run stops"),
    ],
    "Backlogs": [
        ("outbox.state.backlog_limits:Limits.commands", "Default `max_pending`", "BUSY; rows wait"),
        ("outbox.state.backlog_limits:Limits.payload_bytes", "Default `max_pending_size`", "BUSY; rows wait"),
        ("outbox.status:WARNING_SHARE", "Share of either without a warning", "`backlog_near_limit`"),
        ("outbox.service.admission:UNDEFINED_NAMES_MAX", "Undefined resources with unfinished commands", "BUSY"),
        ("sources.window:RESOURCE_COMMANDS_MAX", "Sources: due commands per resource", "Due rows wait"),
        ("sources.window:LANE_COMMANDS_MAX", "Sources: due commands per lane", "Due rows wait"),
        (
            "sources.window:LANE_COMMANDS_FIRST",
            "Sources: due commands per lane, once the resource has half of its number",
            "Due rows wait; the limit grows as the lane finishes commands",
        ),
        (
            "sources.window:SCHEDULED_SHARE",
            "Sources: share of the allowance for scheduled commands, or for those behind them",
            "Those rows wait",
        ),
        ("sources.window:LOOKAHEAD_S", "Sources: how early a waiting scheduled row may be taken", ""),
    ],
    "Scopes": [
        ("leases.state.protocol:NAME_BYTES_MAX", "Name of a scope or holder", "COMMAND_INVALID"),
        ("leases.state.protocol:TTL_MIN_S", "Shortest TTL", "COMMAND_INVALID"),
        ("leases.state.protocol:TTL_MAX_S", "Longest TTL", "COMMAND_INVALID"),
        ("leases.state.protocol:CHECKPOINT_BYTES_MAX", "One checkpoint", "COMMAND_INVALID"),
        ("api.handlers.leases:CHECKPOINTS_BYTES_MAX", "All checkpoints", "TOO_LARGE"),
        ("api.handlers.leases:LEASES_MAX", "Holders and waiters", "BUSY"),
        ("api.handlers.leases:WAITERS_MAX", "Waiters per scope", "BUSY"),
        ("leases.service.polls:POLLS_MAX", "Watches", "BUSY"),
        ("api.scopes:PAGE_MAX", "Scopes per page", "COMMAND_INVALID"),
    ],
    "The leader": [
        ("raft.core.options:Options.uncommitted_bytes_max", "Uncommitted entries", "BUSY"),
        ("outbox.state.state:EVENTS_KEPT", "Elections and activations kept, each", "Oldest dropped"),
    ],
    "The client port": [
        ("transport.listener:UNANSWERED_MAX", "Unanswered requests per connection", "BUSY"),
        ("transport.server:HANDSHAKES_MAX", "Unfinished handshakes", "One is disconnected"),
        ("transport.tls.server:HANDSHAKE_BYTES_MAX", "TLS handshake, on any port", "Disconnected"),
        ("transport.tls.server:HANDSHAKE_SHARE", "Share of time for strangers' TLS, per port", "They wait"),
        ("transport.wire.framing:BODY_BYTES_MAX", "Frame after the handshake", "The request fails"),
        ("api.resources:CANDIDATES_MAX", "Payloads in one `resource.bind`", "COMMAND_INVALID"),
        ("api.handlers.binding:CALLS_MAX", "Calls of `resource.bind` at once", "BUSY"),
    ],
    "The HTTP port": [
        ("transport.http.port:CONNECTIONS_MAX", "Connections", "An idle one is closed"),
        ("transport.http.connection:HEAD_BYTES_MAX", "Request line and headers", "431"),
        ("transport.http.connection:HEADERS_MAX", "Number of headers", "431"),
        ("transport.http.connection:REQUEST_TIMEOUT_S", "Sending a request or reading a response", "Disconnected"),
        ("transport.http.port:UNTRUSTED_RATE_MAX", "Probes and refused requests per second", "Delayed"),
        ("server.http.backend:REQUESTS_MAX", "API requests in progress", "503"),
        ("server.http.followers:FOLLOWERS_MAX", "Followers of a log, besides those requests and connections", "503"),
        ("server.http.routes:BODY_BYTES_MAX", "Request body", "413"),
        ("server.http.commands:BATCH_LINES_MAX", "Lines of a batch", "413"),
        ("server.http.backend:READ_TIMEOUT_S", "A read", "503"),
        ("transport.http.connection:IDLE_TIMEOUT_S", "Idle time", "Disconnected"),
    ],
    "The peer port": [
        ("transport.peers.link:PeerLimits.connections_max", "Connections, including handshakes", ""),
        ("transport.wire.codec:CHUNK_BYTES_MAX", "Largest `snapshots.chunk`", "CONFIG_INVALID"),
    ],
    "Storage": [
        ("storage.directory.reserve:RESERVE_BYTES", "Reserve for a full disk", "STORAGE_FULL"),
        ("storage.shortage:LOOP_WAIT_S", "The event loop's wait for a file descriptor", "STORAGE_FAILED"),
    ],
    "The process and its resources": [
        ("server.process.stderr:QUEUED_BYTES_MAX", "Log output waiting for its reader", "Oldest lines dropped"),
        ("outbox.dispatch.calls.timeouts:ANSWER_TIMEOUT_S", "Claiming a resource", "Retried"),
        ("resources.sqlite.tables:REFUSALS_KEPT", "Rejected writes kept in SQLite", "Oldest dropped"),
    ],
    "Services and workers": [
        ("resources.service.protocol:CALL_BYTES_MAX", "A call to a worker", "Refused; the command waits"),
        ("resources.service.protocol:REPLY_BYTES_MAX", "A worker's reply", "The outcome is unknown"),
        ("resources.service.protocol:CLOCK_SKEW_MAX_S", "Clock skew to a worker", "Refused; the command waits"),
        ("resources.common.secret_files:SECRET_CHARACTERS_MIN", "Shortest secret", "CONFIG_INVALID"),
    ],
    "Sources": [
        ("sources.table:TEXT_BYTES_MAX", "A payload's text before it is normalised", "COMMAND_INVALID"),
        ("sources.table:REFUSED_SHOWN", "Refused rows listed", "Only counted"),
        (
            "sources.cancellations:WAIT_S",
            "A scheduled command's wait for a source",
            "Starts, unless `wait_for_cancellations`",
        ),
        ("sources.postgres:STATEMENT_TIMEOUT_S", "One PostgreSQL statement", "Retried"),
    ],
    "Access": [
        ("raft.node.apply.cluster:TOKENS_MAX", "Tokens", "WRONG_STATE"),
        ("base.principal:ROLES_MAX", "Roles per credential", "COMMAND_INVALID"),
    ],
    "Embedded nodes": [
        ("server.process.starting:START_WAIT_S", "Default wait for a directory, port or secret", "The start fails"),
        ("machines.applying.applier:RESULT_BYTES_MAX", "Result of `apply`", "RESULT_LOST"),
        ("machines.applying.program:MACHINE_VERSION_MAX", "`machine_version`", "The start fails"),
        (
            "machines.applying.features:FEATURES_MAX",
            "Kinds and fields of proposals",
            "New ones are not refused",
        ),
        ("raft.node.apply.verdicts:LISTED_MAX", "Abandoned proposals listed", "Only counted"),
        ("machines.hosts.disk.reads:STUCK_S", "Time that a query runs on without its caller", "A finding"),
        ("machines.hosts.disk.reads:ORPHANS_MAX", "Such queries on one node", "No query begins; not ready"),
        ("raft.node.copies:IDLE_NS", "Time that a copy waits for its receiver", "It starts over"),
        ("machines.hosts.disk.intake:MARGIN_BYTES", "Room that a received copy must leave", "It waits"),
        ("machines.sqlite.writer:VARIABLES_MAX", "Parameters of a proposal's SQL statement", "It is rejected"),
        ("machines.sqlite.rewriting:SPARE_BYTES", "Room that a rewrite leaves free", "The old file stays"),
        (
            "machines.sqlite.written:VALUE_LENGTH_MAX",
            "Length of a value that is compared when it is written",
            "Only scans compare its content",
        ),
    ],
    "A `Log`": [
        ("api.records:APPEND_RECORDS_MAX", "Records of one append", "COMMAND_INVALID"),
        ("api.records:APPEND_BYTES_MAX", "Bytes of one append", "COMMAND_INVALID"),
        ("embedded.log.tables:IDS_KEPT", "Newest ids that outlive their records", "Oldest ids forgotten"),
        ("embedded.log.machine:MARGIN_BYTES_MIN", "Least free space that appends leave, beside the WAL", "LOG_FULL"),
        ("embedded.log.machine:MARGIN_BYTES_MAX", "That space on a volume of 4 GiB or more", "LOG_FULL"),
        ("embedded.log.tables:CURSORS_MAX", "Cursors", "PROPOSAL_REJECTED"),
        ("api.handlers.records:FOLLOWERS_MAX", "Followers in clients", "TOO_MANY_FOLLOWERS"),
        ("api.handlers.records:CALLS_MAX", "Other calls of clients that wait on a node", "BUSY"),
        ("api.handlers.records:APPENDING_BYTES_MAX", "Records of those calls", "BUSY"),
        ("embedded.log.delivering:READ_AHEAD", "Open commands of a delivery, 4 KiB each", "Its records wait"),
    ],
    "Clients and the command line": [
        ("client.endpoints:ENDPOINTS_MAX", "Endpoints per client", ""),
        ("cli.input_files:RECORD_CHARACTERS_MAX", "Characters in an input record", "Refused"),
        ("cli.bulk.formats:HEADER_CHARACTERS_MAX", "Characters in a CSV header", "Refused"),
        ("cli.bulk.workbook:UNPACKED_BYTES_MAX", "Unpacked size of a workbook", "Refused"),
        ("outbox.dispatch.choosing.queue:BLOCKED_LANES_SHOWN", "Blocked lanes listed per resource", "Only counted"),
        ("outbox.state.replacement:REPLACEMENTS_MAX", "Replacements in a row for one id", "Refused"),
        ("cli.bulk.results:CELL_CHARACTERS_MAX", "Characters of a result or error in a CSV results file", "Cut"),
        ("cli.bulk.summary:PROBLEMS_MAX", "Problems, or skipped rows, listed in a bulk summary", "Only counted"),
    ],
}
"""The limits, grouped by heading. Each has the constant's location, what it limits, and what happens beyond it."""
