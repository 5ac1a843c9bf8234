"""The ``fencepost`` command and its subcommands, which are imported on first use.

Each subcommand's summary stands here, so that listing the subcommands imports none of them.
"""

import click

from .app import FencepostGroup, RootGroup

HELP = """A replicated outbox, fenced at the resource: committed commands are executed by the active
leader, and the late write of a deposed leader is refused by the resource.

Exit codes: 0 ok; 1 bug; 2 usage; 3 no endpoint reachable; 4 no leader or no quorum, nothing committed;
5 outcome unknown; 6 conflict; 7 not found; 8 check failed; 9 auth or TLS; 130, 143 signals.

Settings come from the flag, else the environment (FENCEPOST_ENDPOINTS, …), else the context, else
the client file, else the default."""


cluster = FencepostGroup(
    "cluster",
    help="Create or recover a cluster, or move leadership.",
    examples=(
        "fencepost cluster init --nodes n1=127.0.0.1:7001,n2=127.0.0.1:7002,n3=127.0.0.1:7003 --out cluster",
        "fencepost cluster transfer-leader n2",
    ),
    lazy={
        "init": ("cluster.init:init", "Write the configuration files of a cluster."),
        "transfer-leader": ("cluster.handover:transfer_leader", "Transfer leadership."),
        "step-down": ("cluster.handover:step_down", "Make the leader step down."),
        "events": ("cluster.events:events", "Show elections, activations and refusals."),
        "losses": ("cluster.losses:losses", "List the commands whose rows or effects a database has lost."),
        "redo": ("cluster.losses:redo", "Execute the commands again whose effects a resource has lost."),
        "accept": ("cluster.losses:accept", "Accept that the log or a database has lost data."),
        "allow": ("cluster.drill:allow", "Let a drill use a resource or source."),
        "release": ("cluster.release:release", "Let a held cluster begin its work."),
        "upgrade": ("cluster.upgrade:upgrade", "Raise the feature level."),
        "recover": ("cluster.recover:recover", "Begin a new incarnation from one node's data."),
    },
)

member = FencepostGroup(
    "member",
    help="List, add and remove members.",
    examples=("fencepost member list", "fencepost member add n4 127.0.0.1:7004"),
    lazy={
        "list": ("cluster.member:list_members", "List the members and their progress."),
        "config": ("cluster.member_file:config", "Write the configuration file of a new node."),
        "add": ("cluster.member:add", "Add a node to the cluster."),
        "promote": ("cluster.member:promote", "Make a learner a voter."),
        "remove": ("cluster.member:remove", "Remove a node permanently."),
    },
)

machine = FencepostGroup(
    "machine",
    help="Inspect, repair, import and export an embedded state machine.",
    examples=("fencepost machine status", "fencepost machine dismiss"),
    lazy={
        "status": ("cluster.machine:status", "Show the members' programs, and what has failed."),
        "dismiss": ("cluster.machine:dismiss", "End the findings, and retry a failed migration."),
        "upgrade": ("cluster.machine:upgrade", "Let the machine's version rise."),
        "keep": ("cluster.machine:keep", "Replace the other members' states with this one's."),
        "shrink": ("cluster.machine:shrink", "Write each member's SQLite file anew."),
        "import": ("cluster.machine_files:import_", "Found a cluster from an SQLite database."),
        "export": ("cluster.machine_files:export_", "Write the database as a plain SQLite file."),
    },
)

token = FencepostGroup(
    "token",
    help="Create, list and revoke access tokens.",
    examples=("fencepost token create dashboard --role read", "fencepost token list"),
    lazy={
        "create": ("access.credentials:create", "Create a token."),
        "list": ("access.credentials:list_tokens", "List tokens."),
        "revoke": ("access.credentials:revoke", "Revoke a token."),
    },
)

cert = FencepostGroup(
    "cert",
    help="Manage certificates.",
    examples=("fencepost cert show", "fencepost cert renew admin"),
    lazy={
        "init": ("access.cert:init", "Create an authority, and the nodes' certificates."),
        "issue": ("access.cert:issue", "Issue a certificate."),
        "renew": ("access.cert:renew", "Replace certificates, or the authority."),
        "show": ("access.cert:show", "Show certificates, by default all in the authority's directory."),
        "revoke": ("access.credentials:revoke_certificate", "Revoke a certificate."),
    },
)

node = FencepostGroup(
    "node",
    help="Run one node, or check or reload its configuration.",
    examples=("fencepost node check-config n1.toml", "fencepost node start --config n1.toml"),
    lazy={
        "init": ("processes.node:init", "Make the data directory of a new cluster's node."),
        "start": ("processes.node:start", "Run one node until SIGINT or SIGTERM."),
        "check-config": ("processes.node:check_config", "Check a node's configuration file."),
        "reload": ("processes.reload:reload", "Make nodes read their configuration again."),
    },
)

command = FencepostGroup(
    "command",
    help="Inspect, cancel, retry and resolve commands.",
    examples=("fencepost command list", "fencepost command show order-1001 --history"),
    lazy={
        "list": ("outbox.command:list_commands", "List commands in log order, or newest first."),
        "show": ("outbox.command:show", "Show one command."),
        "watch": ("outbox.command:watch", "Follow one command to its end."),
        "cancel": ("outbox.operator_requests:cancel", "Cancel commands that have not ended."),
        "retry": ("outbox.operator_requests:retry", "Skip the backoff of waiting commands."),
        "redrive": ("outbox.operator_requests:redrive", "Retry dead letters and failed commands."),
        "resolve": ("outbox.operator_requests:resolve", "Record the outcome of commands in doubt."),
        "discard": ("outbox.operator_requests:discard", "Discard dead letters and failed follow-ups."),
        "dismiss": ("outbox.operator_requests:dismiss", "End the finding about a contradicted ending."),
    },
)

resource = FencepostGroup(
    "resource",
    help="Inspect and manage resources and their fences.",
    examples=("fencepost resource list", "fencepost resource mode ledger"),
    lazy={
        "list": ("outbox.resource:list_resources", "List resources and their state."),
        "pause": ("outbox.resource:pause", "Start no more attempts at a resource."),
        "resume": ("outbox.resource:resume", "End the pause of a resource."),
        "fences": ("outbox.resource:fences", "Show the fence of every resource."),
        "claim": ("outbox.resource:claim", "Claim a resource's fence again."),
        "release": ("outbox.resource:release", "Take over the ledger of a deleted cluster."),
        "mode": ("outbox.mode:mode", "How a resource treats writes without a token."),
    },
)

source = FencepostGroup(
    "source",
    help="Set up outbox tables in your database.",
    examples=("fencepost source init shop --config n1.toml", "fencepost source init shop --config n1.toml --sql"),
    lazy={"init": ("outbox.source:init", "Create a source's outbox table.")},
)

scope = FencepostGroup(
    "scope",
    help="Inspect scopes and their holders.",
    examples=("fencepost scope list", "fencepost scope show scheduler"),
    lazy={
        "list": ("scopes.scope:list_scopes", "List the scopes that are held or have a checkpoint."),
        "show": ("scopes.scope:show", "Show a scope's holder, lease and queue."),
        "watch": ("scopes.scope:watch", "Print a scope's holder whenever it changes."),
        "resign": ("scopes.scope:resign", "Make a scope's holder give it up."),
        "script": ("scopes.scope:script", "Print the token check for other languages."),
    },
)

check = FencepostGroup(
    "check",
    help="Health checks: exit code 0 or 8.",
    examples=("fencepost check ready", "fencepost check quorum-critical n3"),
    lazy={
        "live": ("health.check:live", "Whether every member answers."),
        "ready": ("health.check:ready", "Whether commands are being executed."),
        "health": ("health.check:health", "Whether work gets done."),
        "lag": ("health.check:lag", "Whether every member keeps up."),
        "fences": ("health.check:fences", "Whether every fence has the leader's token."),
        "quorum-critical": ("health.check:quorum_critical", "Whether the cluster can spare a node."),
    },
)

record = FencepostGroup(
    "record",
    help="Append, read and follow the records of a Log.",
    examples=("fencepost record append paid", "fencepost record read --last 10"),
    lazy={
        "append": ("records.append:append", "Append records, or the lines of a file."),
        "read": ("records.read:read", "Print a range of records."),
        "follow": ("records.read:follow", "Print records, and wait for new ones."),
        "info": ("records.manage:info", "Show the offsets and the size, or a stream's version."),
        "truncate": ("records.manage:truncate", "Delete the oldest records."),
    },
)

cursor = FencepostGroup(
    "cursor",
    help="See and set how far the consumers of a Log have got.",
    examples=("fencepost cursor list", "fencepost cursor set billing 0"),
    lazy={
        "list": ("records.manage:list_cursors", "List the cursors and their lag."),
        "set": ("records.manage:set_cursor", "Create a cursor, or move it."),
        "confirm": ("records.manage:confirm_cursor", "Let a consumer go on after a restore."),
        "delete": ("records.manage:delete_cursor", "Delete a cursor."),
    },
)

delivery = FencepostGroup(
    "delivery",
    help="See and repair the deliveries of a Log's records.",
    examples=("fencepost delivery list", "fencepost delivery confirm balances"),
    lazy={
        "list": ("records.deliveries:list_deliveries", "List the deliveries and their lag."),
        "rebuild": ("records.deliveries:rebuild", "Deliver records again, to rebuild a projection."),
        "skip": ("records.deliveries:skip", "Pass a record that cannot become a command."),
        "confirm": ("records.deliveries:confirm_delivery", "Let a delivery go on after a restore."),
        "delete": ("records.deliveries:delete", "Forget a delivery that is no longer declared."),
    },
)

log = FencepostGroup(
    "log",
    help="Inspect the Raft log. For a Log, see `record`.",
    examples=("fencepost log tail", "fencepost log verify n1"),
    mistaken_for={"record": record},
    lazy={
        "tail": ("cluster.log:tail", "Show the last entries of the log."),
        "get": ("cluster.log:get", "Show one entry of the log."),
        "verify": ("cluster.log:verify", "Check a data directory."),
    },
)

snapshot = FencepostGroup(
    "snapshot",
    help="Back up and restore the cluster's state.",
    examples=("fencepost snapshot save monday.snapshot", "fencepost snapshot inspect backup.snapshot"),
    lazy={
        "save": ("cluster.snapshot:save", "Save the state of the cluster in a file."),
        "inspect": ("cluster.snapshot:inspect", "Check a saved snapshot, and show what is in it."),
        "restore": ("cluster.snapshot:restore", "Make a new data directory from a saved snapshot."),
    },
)

jepsen = FencepostGroup(
    "jepsen",
    help="Test for safety violations under faults.",
    examples=("fencepost jepsen check history.jsonl", "fencepost jepsen run --seeds 1..2"),
    lazy={
        "check": ("tools.jepsen:check", "Check histories for linearizability."),
        "run": ("tools.jepsen_runs:run", "Simulate a cluster under faults."),
        "replay": ("tools.jepsen_runs:replay", "Replay one seed."),
    },
)

debug = FencepostGroup(
    "debug",
    help="Crash-test the storage layer.",
    examples=(
        "fencepost debug storage-workload life --seed 7",
        "fencepost debug storage-recover cut-off --acks cut-off.acks",
    ),
    lazy={
        "storage-workload": ("tools.debug:storage_workload", "Run a seeded storage workload."),
        "storage-recover": ("tools.debug:storage_recover", "Check the data of an interrupted workload."),
    },
)


@click.group(
    cls=RootGroup,
    help=HELP,
    examples=("fencepost status", 'fencepost submit ledger credit \'{"account": "a", "cents": 5}\''),
    tasks={
        "Develop an application": {
            "demo": ("processes.demo:demo", "See the fence refuse a deposed leader."),
            "dev": ("processes.dev:dev", "Run a throw-away node for development."),
            "definitions": ("processes.definitions:definitions", "Print the nodes' definitions of an outbox."),
            "worker": ("processes.worker:worker", "Serve an outbox's handlers to a cluster."),
            "source": source,
        },
        "Work with commands": {
            "submit": ("outbox.submit:submit", "Submit a command for EFFECT of RESOURCE."),
            "command": command,
            "resource": resource,
        },
        "Use a replicated log": {"record": record, "cursor": cursor, "delivery": delivery},
        "See how a cluster is doing": {
            "status": ("health.status:status", "Show the nodes, the leader and the health of resources."),
            "check": check,
            "wait": ("health.wait:wait", "Wait until the cluster or a command is ready."),
            "explain": ("tools.explain:explain", "What an error code means, and what to do."),
        },
        "Run a cluster": {
            "cluster": cluster,
            "node": node,
            "member": member,
            "machine": machine,
            "snapshot": snapshot,
            "log": log,
            "cert": cert,
            "token": token,
            "proxy": ("processes.proxy:proxy", "A fence in front of an HTTP API that has none."),
        },
        "Lead and lock": {
            "lead": ("scopes.lead:lead", "Run a command while leading a scope."),
            "lock": ("scopes.lead:lock", "Run a command once while holding a scope."),
            "scope": scope,
        },
        "Tools": {
            "completion": ("tools.completion:completion", "Print a completion script for SHELL (bash, zsh, fish)."),
            "jepsen": jepsen,
            "debug": debug,
        },
    },
)
@click.version_option(None, "--version", package_name="fencepost", prog_name="fencepost")
def fencepost() -> None:
    pass
