"""Authentication, roles, revocation and audit logging for requests to a simulated node."""

import pytest

from fencepost.api.handlers.binding import CALLS_MAX
from fencepost.base.errors import FencepostError, NotLeader
from fencepost.base.principal import ANONYMOUS, Certificate, Unauthenticated, make_token, token_hash
from fencepost.outbox.requests import ProposeRequest, SubmitRequest, Wait
from fencepost.outbox.state.codec import Command, encode
from fencepost.raft.node.apply import cluster

from ..raft.node.snapshots_helpers import SMALL
from ..world import FakeConnection, World

pytestmark = pytest.mark.slow


class Caller:
    def __init__(self, world, node, *roles, token=""):
        self.world, self.node = world, node
        self.principal = node.gate.authenticate(Certificate("ann", "0A", roles) if roles else None, token)
        self.handler = node.gate.handler(self.principal, "127.0.0.1:5")

    def call(self, method, **parameters):
        """Call an admin method, and return its reply or its error."""
        connection = FakeConnection()
        self.node.process.loop.call_soon(self.handler.call, connection, 1, method, parameters)
        self.world.until(lambda: connection.replies or connection.errors)
        return {**connection.replies, **connection.errors}[1]

    def send(self, method, requests):
        connection = FakeConnection()
        self.node.process.loop.call_soon(method, connection, requests)
        self.world.until(lambda: len(connection.answers) == len(requests))
        return [connection.only(request.request_id) for request in requests]

    def submit(self, **resources):
        """Submit commands in one frame. Each keyword is an operation id, and its value is the resource."""
        data = [encode(Command(name, resource, "credit", "", b"{}")) for name, resource in resources.items()]
        return self.send(self.handler.submit, [SubmitRequest(n, Wait.COMMITTED, each) for n, each in enumerate(data)])


@pytest.fixture
def world():
    with World(options=SMALL) as world:
        world.active_leader()
        yield world


def create(world, name, *roles, entropy=b"s" * 32):
    token = make_token(name, entropy)
    world.reply(world.leader(), "token.create", name=name, sha256=token_hash(token), roles=roles)
    return token


def follower(world):
    return next(node for node in world.up() if not node.leads)


def test_every_method_is_denied_without_the_required_permission(world):
    leader = world.leader()
    nobody, reader = Caller(world, leader, "other"), Caller(world, leader, "read")
    assert len(leader.router.handlers) > 30
    for name, (request, _) in leader.router.handlers.items():
        right = request.method.right
        for parameters in ({}, {"resource": "ledger"}):
            error = (nobody if right == "read" else reader).call(name, mode="observe", owner="c", **parameters)
            assert (error.code, error.exit_code) == ("PERMISSION_DENIED", 9)
            assert f"needs the right '{right}'" in error.message
    assert reader.call("resource.mode", resource="ledger").code == "MODE_UNSUPPORTED"
    assert reader.call("unlisted").code == "NOT_FOUND"


def test_submitter_can_use_only_the_resources_that_its_role_allows(world):
    leader = world.leader()
    assert world.done(leader, "theirs")[0].result
    shop = Caller(world, leader, "submit:mail*")
    own, other, replay = shop.submit(a="mail-eu", b="email", theirs="ledger")
    assert [each.code for each in (own, other, replay)] == ["", "PERMISSION_DENIED", "PERMISSION_DENIED"]
    assert "'submit:email'" in other.detail
    assert world.error(leader, "command.get", id="b").code == "NOT_FOUND"
    (reused,) = shop.submit(theirs="mail")
    assert (reused.code, reused.result, replay.result) == ("OPERATION_ID_REUSED", b"", b"")
    assert shop.call("command.get", id="a")["resource"] == "mail-eu"
    assert shop.call("command.get", id="theirs").code == "PERMISSION_DENIED"
    assert shop.send(shop.handler.propose, [ProposeRequest(1, b"x")])[0].code == "PERMISSION_DENIED"
    assert shop.call("machine.proposal_rules").code == "PERMISSION_DENIED"
    assert Caller(world, leader, "submit").call("machine.proposal_rules")["has_machine"] is False
    assert shop.send(shop.handler.submit, [SubmitRequest(1, 1, b"x")])[0].code == "COMMAND_INVALID"
    probe = shop.call("status", probe=True)
    assert probe["leader"] == leader.name
    assert "ledger" not in str(probe)


def test_submitter_learns_of_cancellations_only_at_its_own_resources(world):
    def ask(role):
        return Caller(world, world.leader(), role).call("command.cancellations", resource="ledger", effect="credit")

    assert (ask("submit:ledger")["commands"], ask("submit:mail").code) == ([], "PERMISSION_DENIED")


def test_submitter_may_try_payloads_only_on_its_own_resources(world):
    def bind(role, resource="ledger", node=None, count=1):
        caller = Caller(world, node or world.leader(), role)
        return caller.call("resource.bind", resource=resource, effect="credit", candidates=[["a", "", b"{}"]] * count)

    assert bind("submit:led*")["misfits"] == bind("read")["misfits"] == [""]
    assert "cannot check values" in bind("read")["unchecked"]
    assert bind("submit:mail").code == bind("submit:ledger", "unknown").code == "PERMISSION_DENIED"
    assert bind("submit", "unknown").code == "NOT_FOUND"
    assert bind("read", node=follower(world)).code == "NOT_LEADER"
    assert len(bind("read", count=1000)["misfits"]) == 1000
    assert bind("read", count=1001).code == "COMMAND_INVALID"


def test_commands_are_checked_for_those_who_may_read_or_submit_them(world):
    def check(role, count=1):
        candidates = [["a", "", b"{}"]] * count
        caller = Caller(world, world.leader(), role)
        return caller.call("command.check", resource="ledger", effect="credit", candidates=candidates, may_submit=True)

    assert (check("submit:led*")["may_submit"], check("read")["may_submit"]) == (True, False)
    assert check("submit:led*")["forecasts"] == [{"id": "a"}]
    assert check("submit:mail").code == "PERMISSION_DENIED"
    assert (len(check("read", 1000)["forecasts"]), check("read", 1001).code) == (1000, "COMMAND_INVALID")


def test_a_node_tries_only_so_many_sets_of_payloads_at_once(world):
    caller, connection = Caller(world, world.leader(), "submit"), FakeConnection()
    parameters = {"resource": "ledger", "effect": "credit", "candidates": []}
    for number in range(CALLS_MAX + 1):
        caller.node.process.loop.call_soon(caller.handler.call, connection, number, "resource.bind", parameters)
    world.until(lambda: len(connection.replies) == CALLS_MAX)
    assert connection.errors[CALLS_MAX].code == "BUSY"
    assert caller.call("resource.bind", **parameters)["misfits"] == []


def test_new_access_token_works_at_once_on_every_running_node(world):
    for name in ("all-up", "one-down"):
        token = create(world, name, "read")
        assert {node.gate.authenticate(None, token).name for node in world.up()} == {name}
        world.crash(follower(world).name)


def test_only_operators_see_credentials_in_the_log_and_hashes_are_hidden(world):
    leader, token = world.leader(), create(world, "dashboard", "read")
    operator = Caller(world, leader, "operate")
    operator.call("token.create", name="payroll", sha256="0" * 64, roles=["submit:wages"])
    operator.call("token.revoke", name="payroll")
    operator.call("cert.revoke", serial="C0FFEE")
    full = str(operator.call("log.entries"))
    reduced = str(Caller(world, leader, token=token).call("log.entries", hide_credentials=False))
    for secret in ("payroll", "submit:wages", "certificate ann", "C0FFEE"):
        assert (secret in full, secret in reduced) == (True, False)
    assert "token.create" in reduced
    assert token_hash(token) not in full + reduced


def test_lease_request_needs_both_permission_for_the_scope_and_the_lease_secret(world):
    prod, dev = (Caller(world, world.leader(), f"scope:{name}-*") for name in ("prod", "dev"))
    session = b"s" * 16
    ((_, _, token, _),) = prod.call("lease.grant", session=session, leases=[[1, "prod-db", 60000, "h", False]])[
        "leases"
    ]
    calls = {
        "lease.grant": {"leases": [[1, "dev-db", 60000, "h", False]]},
        "lease.keep_alive": {"leases": [[1, token]]},
        "lease.checkpoint": {"lease": 1, "token": token, "sequence": 1, "data": b"x"},
        "lease.revoke": {"leases": [1]},
    }
    for method, parameters in calls.items():
        assert "needs the right 'scope:prod-db'" in dev.call(method, session=session, **parameters).message
    for method, parameters in list(calls.items())[1:]:
        assert not isinstance(prod.call(method, session=session, **parameters), FencepostError)


def test_access_role_grants_scopes_by_name_pattern(world):
    holder = Caller(world, world.leader(), "scope:jobs/*")
    own, other = [1, "jobs/a", 5000, "h", False], [2, "billing", 5000, "h", False]
    assert "'scope:billing'" in holder.call("lease.grant", session=b"s" * 16, leases=[own, other]).message
    assert "'scope:billing'" in holder.call("scope.get", scope="billing").message
    assert holder.call("lease.grant", leases=[[1]]).code == "COMMAND_INVALID"
    assert not isinstance(holder.call("lease.grant", session=b"s" * 16, leases=[own]), FencepostError)
    assert holder.call("scope.get", scope="jobs/a")["holder"] == "h"
    assert "s" * 16 not in str(world.logs)


def test_only_peers_may_forward_requests_and_forwarded_requests_keep_the_original_callers_roles(world):
    gate, token = world.leader().gate, create(world, "a_b", "read")
    node, ann = Certificate("n2", "1", ("peer",)), Certificate("ann", "2", ("operate",))
    assert gate.authenticate(node, "", ann).roles == ("operate",)
    assert gate.authenticate(node, token).roles == ("read",)
    assert gate.authenticate() is ANONYMOUS
    for wrong in ((ann, "", node), (None, "", node), (node, token[:-1]), (None, token_hash(token)), (None, "\udc80")):
        with pytest.raises(Unauthenticated):
            gate.authenticate(*wrong)
    forwarded = gate.authenticate(node, "", ann)
    world.reply(world.leader(), "cert.revoke", serial=node.serial)
    with pytest.raises(Unauthenticated):
        gate.require_valid(forwarded)


@pytest.mark.parametrize("method", ["token.revoke", "cert.revoke"])
def test_a_revocation_reaches_open_connections_on_every_node(world, method):
    token, ended = create(world, "shop", "read", "submit"), []
    callers = {
        "token.revoke": [Caller(world, node, token=token) for node in world.up()],
        "cert.revoke": [Caller(world, node, "read", "submit") for node in world.up()],
    }
    for name, group in callers.items():
        for caller in group:
            caller.node.gate.watch(caller.principal, lambda name=name: ended.append(name))
            caller.node.gate.watch(caller.principal, lambda: ended.append("cancelled"))()
    world.reply(world.leader(), method, name="shop", serial="00:0a")
    world.advance(0.1)
    assert ended == [method] * 3
    if method == "token.revoke":
        create(world, "shop", "read", "submit", entropy=b"t" * 32)
    for caller in callers[method]:
        assert caller.call("status").code == caller.submit(a="ledger")[0].code == "UNAUTHENTICATED"


def test_isolated_node_stops_accepting_credentials_until_it_catches_up(world):
    leader, node, token = world.leader(), follower(world), create(world, "shop", "read", "submit")
    world.done(leader, "a")
    world.advance(2)
    caller = Caller(world, node, token=token)
    assert caller.call("command.get", id="a", consistency="stale")["id"] == "a"
    world.isolate(node.name)
    world.reply(leader, "token.revoke", name="shop")
    world.advance(1)
    assert caller.call("command.get", id="a", consistency="stale").code == "NOT_LEADER"
    assert caller.submit(a="ledger")[0].code == "NOT_LEADER"
    assert caller.call("status")["node_id"] == node.name
    assert Caller(world, node).call("command.get", id="a", consistency="stale")["id"] == "a"
    with pytest.raises(NotLeader):
        node.gate.authenticate(None, make_token("newer", b"x"))
    world.done(leader, *map(str, range(100)))
    world.advance(0.2)
    world.heal()
    world.settle_log()
    assert node.installed
    assert caller.call("status").code == "UNAUTHENTICATED"


def test_follower_that_cannot_apply_its_log_stops_accepting_credentials(world):
    node = follower(world)
    caller = Caller(world, node, "read")
    node.stall_log()
    world.reply(world.leader(), "cert.revoke", serial="a")
    world.advance(1)
    assert caller.call("command.list", consistency="stale").code == "NOT_LEADER"


def test_changes_and_denials_are_audited_and_reads_are_not(world):
    ann = Caller(world, world.leader(), "operate", "submit:ledger")
    ann.call("status")
    ann.call("token.create", name="t", sha256="0" * 64, roles=["read"], created_by="someone else")
    assert ann.call("token.list")["tokens"][0]["created_by"] == "certificate ann"
    ann.call("command.cancel", id="none")
    ann.submit(a="ledger", b="ledger", c="mail", d="mail")
    world.advance(0.2)
    lines = world.logged("audit")
    assert {(each["principal"], each["serial"], each["remote"]) for each in lines} == {
        ("certificate ann", "0A", "127.0.0.1")
    }
    assert [
        (each["method"], each["outcome"], each.get("parameters") or each.get("ids") or each["count"]) for each in lines
    ] == [
        ("token.create", "ok", {"name": "t", "roles": "['read']"}),
        ("command.cancel", "NOT_FOUND", {"id": "none"}),
        ("submit", "allowed", ["a", "b"]),
        ("submit", "PERMISSION_DENIED", 2),
    ]


@pytest.mark.parametrize(
    ("method", "parameters"), [("resource.resume", {"name": "ledger"}), ("command.retry", {"id": "a"})]
)
def test_resume_and_retry_need_the_operate_permission_and_are_audited(world, method, parameters):
    leader = world.leader()
    world.reply(leader, "resource.pause", name="ledger")
    shop = Caller(world, leader, "read", "submit")
    shop.submit(a="ledger")
    assert shop.call(method, **parameters).code == "PERMISSION_DENIED"
    Caller(world, leader, "operate").call(method, **parameters)
    world.advance(0.2)
    lines = [each for each in world.logged("audit") if each["method"] == method]
    assert len(lines) == 2
    assert {each["outcome"]: each.get("parameters") for each in lines} == {"PERMISSION_DENIED": None, "ok": parameters}


def audited_commands(world):
    lines = [each for each in world.logged("audit") if each["method"].startswith("command.")]
    return [(each["method"], each["outcome"], each.get("ids")) for each in lines]


def test_the_audit_names_every_id_of_a_request_about_many_commands(world):
    ids = [f"{number:0>256}" for number in range(300)]
    Caller(world, world.active_leader(), "operate").call("command.cancel_many", ids=ids)
    assert audited_commands(world) == [("command.cancel", "NOT_FOUND", ids[at : at + 128]) for at in (0, 128, 256)]


@pytest.mark.parametrize("method", ["command.cancel_many", "command.begin_cancel"])
def test_the_audit_has_a_denied_cancellation_of_many_commands_under_the_name_for_one(world, method):
    assert Caller(world, world.leader(), "read", "submit").call(method).code == "PERMISSION_DENIED"
    world.advance(0.2)
    assert audited_commands(world) == [("command.cancel", "PERMISSION_DENIED", None)]


def test_the_audit_calls_only_those_commands_ok_that_were_changed(world):
    leader = world.active_leader()
    world.reply(leader, "resource.pause", name="ledger")
    world.submit(leader, "waits")
    world.until(lambda: leader.record("waits"))
    operator = Caller(world, leader, "operate")
    operator.call("command.redrive_many", ids=["waits", "skipped"])
    operator.call("command.cancel_many", ids=["unknown", "waits"])
    assert audited_commands(world) == [
        ("command.redrive", "WRONG_STATE", ["waits"]),
        ("command.cancel", "ok", ["waits"]),
        ("command.cancel", "NOT_FOUND", ["unknown"]),
    ]


def test_token_requests_are_validated_and_idempotent(world, monkeypatch):
    monkeypatch.setattr(cluster, "TOKENS_MAX", 1)
    admin, token = Caller(world, world.leader(), "operate"), create(world, "t", "read")
    valid = {"name": "t", "sha256": token_hash(token), "roles": ["read"]}
    assert admin.call("token.create", **valid)["name"] == "t"
    assert "exists" in admin.call("token.create", **valid | {"sha256": "0" * 64}).message
    assert "at most" in admin.call("token.create", **valid | {"name": "u"}).message
    bad_roles = ([], ["peer"], ["read:x"], ["submit:"], [1], [f"scope:{n}" for n in range(33)])
    for wrong in ({"name": "a b"}, {"sha256": token}, *({"roles": roles} for roles in bad_roles)):
        assert admin.call("token.create", **valid | wrong).code == "COMMAND_INVALID"
    assert admin.call("token.revoke", name="u").code == "NOT_FOUND"
    mistakes = [admin.call("token.revoke", name=token), admin.call("cert.revoke", serial=token)]
    assert token[-64:] not in str([mistakes, world.logs])
