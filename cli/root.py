"""The ``fencepost`` command and its subcommands, which are imported on first use."""

from __future__ import annotations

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
        "init": ".commands.cluster.init:init",
        "transfer-leader": ".commands.cluster.handover:transfer_leader",
        "step-down": ".commands.cluster.handover:step_down",
        "events": ".commands.cluster.events:events",
        "losses": ".commands.cluster.losses:losses",
        "redo": ".commands.cluster.losses:redo",
        "accept": ".commands.cluster.losses:accept",
        "allow": ".commands.cluster.drill:allow",
        "upgrade": ".commands.cluster.upgrade:upgrade",
        "recover": ".commands.cluster.recover:recover",
    },
)

member = FencepostGroup(
    "member",
    help="List, add and remove members.",
    examples=("fencepost member list", "fencepost member add n4 127.0.0.1:7004"),
    lazy={
        "list": ".commands.cluster.member:list_members",
        "config": ".commands.cluster.member_file:config",
        "add": ".commands.cluster.member:add",
        "promote": ".commands.cluster.member:promote",
        "remove": ".commands.cluster.member:remove",
    },
)

machine = FencepostGroup(
    "machine",
    help="Inspect, repair, import and export an embedded state machine.",
    examples=("fencepost machine status", "fencepost machine dismiss"),
    lazy={
        "status": ".commands.cluster.machine:status",
        "dismiss": ".commands.cluster.machine:dismiss",
        "upgrade": ".commands.cluster.machine:upgrade",
        "keep": ".commands.cluster.machine:keep",
        "shrink": ".commands.cluster.machine:shrink",
        "import": ".commands.cluster.machine_files:import_",
        "export": ".commands.cluster.machine_files:export_",
    },
)

token = FencepostGroup(
    "token",
    help="Create, list and revoke access tokens.",
    examples=("fencepost token create dashboard --role read", "fencepost token list"),
    lazy={
        "create": ".commands.access.credentials:create",
        "list": ".commands.access.credentials:list_tokens",
        "revoke": ".commands.access.credentials:revoke",
    },
)

cert = FencepostGroup(
    "cert",
    help="Manage certificates.",
    examples=("fencepost cert show", "fencepost cert renew admin"),
    lazy={
        "issue": ".commands.access.cert:issue",
        "renew": ".commands.access.cert:renew",
        "show": ".commands.access.cert:show",
        "revoke": ".commands.access.credentials:revoke_certificate",
    },
)

node = FencepostGroup(
    "node",
    help="Run one node, or check or reload its configuration.",
    examples=("fencepost node check-config n1.toml", "fencepost node start --config n1.toml"),
    lazy={
        "init": ".commands.processes.node:init",
        "start": ".commands.processes.node:start",
        "check-config": ".commands.processes.node:check_config",
        "reload": ".commands.processes.reload:reload",
    },
)

command = FencepostGroup(
    "command",
    help="Inspect, cancel, retry and resolve commands.",
    examples=("fencepost command list", "fencepost command show order-1001 --history"),
    lazy={
        "list": ".commands.outbox.command:list_commands",
        "show": ".commands.outbox.command:show",
        "watch": ".commands.outbox.command:watch",
        "cancel": ".commands.outbox.operator_requests:cancel",
        "retry": ".commands.outbox.operator_requests:retry",
        "redrive": ".commands.outbox.operator_requests:redrive",
        "resolve": ".commands.outbox.operator_requests:resolve",
        "discard": ".commands.outbox.operator_requests:discard",
    },
)

resource = FencepostGroup(
    "resource",
    help="Inspect and manage resources and their fences.",
    examples=("fencepost resource list", "fencepost resource mode ledger"),
    lazy={
        "list": ".commands.outbox.resource:list_resources",
        "pause": ".commands.outbox.resource:pause",
        "resume": ".commands.outbox.resource:resume",
        "fences": ".commands.outbox.resource:fences",
        "claim": ".commands.outbox.resource:claim",
        "release": ".commands.outbox.resource:release",
        "mode": ".commands.outbox.mode:mode",
    },
)

source = FencepostGroup(
    "source",
    help="Set up outbox tables in your database.",
    examples=("fencepost source init shop --config n1.toml", "fencepost source init shop --config n1.toml --sql"),
    lazy={"init": ".commands.outbox.source:init"},
)

scope = FencepostGroup(
    "scope",
    help="Inspect scopes and their holders.",
    examples=("fencepost scope list", "fencepost scope show scheduler"),
    lazy={
        "list": ".commands.scopes.scope:list_scopes",
        "show": ".commands.scopes.scope:show",
        "watch": ".commands.scopes.scope:watch",
        "resign": ".commands.scopes.scope:resign",
        "script": ".commands.scopes.scope:script",
    },
)

check = FencepostGroup(
    "check",
    help="Health checks: exit code 0 or 8.",
    examples=("fencepost check ready", "fencepost check quorum-critical n3"),
    lazy={
        "live": ".commands.health.check:live",
        "ready": ".commands.health.check:ready",
        "health": ".commands.health.check:health",
        "lag": ".commands.health.check:lag",
        "fences": ".commands.health.check:fences",
        "quorum-critical": ".commands.health.check:quorum_critical",
    },
)

log = FencepostGroup(
    "log",
    help="Inspect the log, on disk or on a node.",
    examples=("fencepost log tail", "fencepost log verify n1"),
    lazy={
        "tail": ".commands.cluster.log:tail",
        "get": ".commands.cluster.log:get",
        "verify": ".commands.cluster.log:verify",
    },
)

snapshot = FencepostGroup(
    "snapshot",
    help="Back up and restore the cluster's state.",
    examples=("fencepost snapshot save monday.snapshot", "fencepost snapshot inspect backup.snapshot"),
    lazy={
        "save": ".commands.cluster.snapshot:save",
        "inspect": ".commands.cluster.snapshot:inspect",
        "restore": ".commands.cluster.snapshot:restore",
    },
)

jepsen = FencepostGroup(
    "jepsen",
    help="Test for safety violations under faults.",
    examples=("fencepost jepsen check history.jsonl", "fencepost jepsen run --seeds 1..2"),
    lazy={
        "check": ".commands.tools.jepsen:check",
        "run": ".commands.tools.jepsen_runs:run",
        "replay": ".commands.tools.jepsen_runs:replay",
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
        "storage-workload": ".commands.tools.debug:storage_workload",
        "storage-recover": ".commands.tools.debug:storage_recover",
    },
)


@click.group(
    cls=RootGroup,
    help=HELP,
    examples=("fencepost status", 'fencepost submit ledger credit \'{"account": "a", "cents": 5}\''),
    tasks={
        "Develop an application": {
            "demo": ".commands.processes.demo:demo",
            "dev": ".commands.processes.dev:dev",
            "definitions": ".commands.processes.definitions:definitions",
            "worker": ".commands.processes.worker:worker",
            "source": source,
        },
        "Work with commands": {
            "submit": ".commands.outbox.submit:submit",
            "command": command,
            "resource": resource,
        },
        "See how a cluster is doing": {
            "status": ".commands.health.status:status",
            "check": check,
            "wait": ".commands.health.wait:wait",
            "explain": ".commands.tools.explain:explain",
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
            "proxy": ".commands.processes.proxy:proxy",
        },
        "Lead and lock": {
            "lead": ".commands.scopes.lead:lead",
            "lock": ".commands.scopes.lead:lock",
            "scope": scope,
        },
        "Tools": {
            "completion": ".commands.tools.completion:completion",
            "jepsen": jepsen,
            "debug": debug,
        },
    },
)
@click.version_option(None, "--version", package_name="fencepost", prog_name="fencepost")
def fencepost() -> None:
    pass
