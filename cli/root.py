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
        "init": ".commands.cluster:init",
        "transfer-leader": ".commands.handover:transfer_leader",
        "step-down": ".commands.handover:step_down",
        "events": ".commands.events:events",
        "upgrade": ".commands.upgrade:upgrade",
        "recover": ".commands.recover:recover",
    },
)

member = FencepostGroup(
    "member",
    help="List, add and remove members.",
    examples=("fencepost member list", "fencepost member add n4 127.0.0.1:7004"),
    lazy={
        "list": ".commands.member:list_members",
        "config": ".commands.member_file:config",
        "add": ".commands.member:add",
        "promote": ".commands.member:promote",
        "remove": ".commands.member:remove",
    },
)

token = FencepostGroup(
    "token",
    help="Create, list and revoke access tokens.",
    examples=("fencepost token create dashboard --role read", "fencepost token list"),
    lazy={
        "create": ".commands.credentials:create",
        "list": ".commands.credentials:list_tokens",
        "revoke": ".commands.credentials:revoke",
    },
)

cert = FencepostGroup(
    "cert",
    help="Manage certificates.",
    examples=("fencepost cert show", "fencepost cert renew admin"),
    lazy={
        "issue": ".commands.cert:issue",
        "renew": ".commands.cert:renew",
        "show": ".commands.cert:show",
        "revoke": ".commands.credentials:revoke_certificate",
    },
)

node = FencepostGroup(
    "node",
    help="Run one node, or check or reload its configuration.",
    examples=("fencepost node check-config n1.toml", "fencepost node start --config n1.toml"),
    lazy={
        "init": ".commands.node:init",
        "start": ".commands.node:start",
        "check-config": ".commands.node:check_config",
        "reload": ".commands.reload:reload",
    },
)

command = FencepostGroup(
    "command",
    help="Inspect, cancel, retry and resolve commands.",
    examples=("fencepost command list", "fencepost command show order-1001 --history"),
    lazy={
        "list": ".commands.command:list_commands",
        "show": ".commands.command:show",
        "watch": ".commands.command:watch",
        "cancel": ".commands.operator_requests:cancel",
        "retry": ".commands.operator_requests:retry",
        "redrive": ".commands.operator_requests:redrive",
        "resolve": ".commands.operator_requests:resolve",
        "discard": ".commands.operator_requests:discard",
    },
)

resource = FencepostGroup(
    "resource",
    help="Inspect and manage resources and their fences.",
    examples=("fencepost resource list", "fencepost resource mode ledger"),
    lazy={
        "list": ".commands.resource:list_resources",
        "pause": ".commands.resource:pause",
        "resume": ".commands.resource:resume",
        "fences": ".commands.resource:fences",
        "claim": ".commands.resource:claim",
        "release": ".commands.resource:release",
        "mode": ".commands.mode:mode",
    },
)

source = FencepostGroup(
    "source",
    help="Set up outbox tables in your database.",
    examples=("fencepost source init shop --config n1.toml", "fencepost source init shop --config n1.toml --sql"),
    lazy={"init": ".commands.source:init"},
)

scope = FencepostGroup(
    "scope",
    help="Inspect scopes and their holders.",
    examples=("fencepost scope list", "fencepost scope show scheduler"),
    lazy={
        "list": ".commands.scope:list_scopes",
        "show": ".commands.scope:show",
        "watch": ".commands.scope:watch",
        "resign": ".commands.scope:resign",
        "script": ".commands.scope:script",
    },
)

check = FencepostGroup(
    "check",
    help="Health checks: exit code 0 or 8.",
    examples=("fencepost check ready", "fencepost check quorum-critical n3"),
    lazy={
        "live": ".commands.check:live",
        "ready": ".commands.check:ready",
        "health": ".commands.check:health",
        "lag": ".commands.check:lag",
        "fences": ".commands.check:fences",
        "quorum-critical": ".commands.check:quorum_critical",
    },
)

log = FencepostGroup(
    "log",
    help="Inspect the log, on disk or on a node.",
    examples=("fencepost log tail", "fencepost log verify n1"),
    lazy={
        "tail": ".commands.log:tail",
        "get": ".commands.log:get",
        "verify": ".commands.log:verify",
    },
)

snapshot = FencepostGroup(
    "snapshot",
    help="Back up and restore the cluster's state.",
    examples=("fencepost snapshot save monday.snapshot", "fencepost snapshot inspect backup.snapshot"),
    lazy={
        "save": ".commands.snapshot:save",
        "inspect": ".commands.snapshot:inspect",
        "restore": ".commands.snapshot:restore",
    },
)

jepsen = FencepostGroup(
    "jepsen",
    help="Test for safety violations under faults.",
    examples=("fencepost jepsen check history.jsonl", "fencepost jepsen run --seeds 1..2"),
    lazy={
        "check": ".commands.jepsen:check",
        "run": ".commands.jepsen_runs:run",
        "replay": ".commands.jepsen_runs:replay",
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
        "storage-workload": ".commands.debug:storage_workload",
        "storage-recover": ".commands.debug:storage_recover",
    },
)


@click.group(
    cls=RootGroup,
    help=HELP,
    examples=("fencepost status", 'fencepost submit ledger credit \'{"account": "a", "cents": 5}\''),
    lazy={
        "demo": ".commands.demo:demo",
        "dev": ".commands.dev:dev",
        "cluster": cluster,
        "node": node,
        "member": member,
        "cert": cert,
        "token": token,
        "status": ".commands.status:status",
        "submit": ".commands.submit:submit",
        "command": command,
        "resource": resource,
        "source": source,
        "lead": ".commands.lead:lead",
        "lock": ".commands.lead:lock",
        "scope": scope,
        "log": log,
        "snapshot": snapshot,
        "worker": ".commands.worker:worker",
        "proxy": ".commands.proxy:proxy",
        "wait": ".commands.wait:wait",
        "check": check,
        "jepsen": jepsen,
        "debug": debug,
        "explain": ".commands.explain:explain",
        "completion": ".commands.completion:completion",
    },
)
@click.version_option(None, "--version", package_name="fencepost", prog_name="fencepost")
def fencepost() -> None:
    pass
