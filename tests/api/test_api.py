"""Checks the admin API's type definitions against what a node actually sends and accepts."""

import pytest

from fencepost.api import cluster, commands, credentials, leases, log, members, resources, scopes, status
from fencepost.api.method import to_wire
from fencepost.base.errors import Busy, NotLeader
from fencepost.outbox.status import Cause

from ..project.reference import requests
from ..world import World


@pytest.fixture
def world():
    with World() as world:
        world.done(world.active_leader(), "a")
        yield world


def ask(world, request, node=None):
    """Return the typed reply, and check that its type has every field that the node sent."""
    body = world.reply(node or world.leader(), request.method.name, **to_wire(request))
    reply = request.parse_reply(body)
    assert listed(to_wire(reply)) == listed(body)
    return reply


def listed(value):
    if isinstance(value, dict):
        return {key: listed(each) for key, each in value.items()}
    return [listed(each) for each in value] if isinstance(value, list | tuple) else value


def test_replies_have_the_fields_of_their_definitions(world):
    session = b"s" * 16
    assert {ask(world, status.GetStatus(), node).role for node in world.up()} == {"leader", "follower"}
    assert ask(world, commands.GetCommand("a")).history[-1].state == "succeeded"
    assert [each.id for each in ask(world, commands.ListCommands()).commands] == ["a"]
    assert len(ask(world, members.ListMembers()).members) == 3
    assert ask(world, members.AddMember("n9", "host:1", dry_run=True)).configuration.quorum == 3
    assert ask(world, resources.GetFences()).resources["ledger"].token
    assert ask(world, resources.GetEffectFields("ledger", "credit")).required == []
    candidate = resources.Candidate("a", "", b"{}")
    assert ask(world, resources.BindPayloads("ledger", "credit", [candidate])).misfits == [""]
    assert ask(world, resources.ClaimResource("ledger")).resource == "ledger"
    assert ask(world, credentials.CreateToken("t", "0" * 64, ["read"])).roles == ["read"]
    assert ask(world, credentials.RevokeCertificate("a")).serial == "0A"
    assert ask(world, credentials.ListTokens()).tokens[0].name == "t"
    assert ask(world, credentials.RevokeToken("t")).name == "t"
    assert ask(world, log.GetEntries(limit=1)).entries[0].index == 1
    capture = ask(world, log.BeginSnapshot())
    assert ask(world, log.NextPart(capture.session, 0)).last
    ask(world, log.EndSnapshot(capture.session))
    ((_, _, token, _),) = ask(world, leases.GrantLeases(session, [(1, "jobs", 5000, "h", False)])).leases
    ask(world, leases.SaveCheckpoint(session, 1, token, 1, b"x"))
    assert ask(world, leases.RenewLeases(session, [(1, token)])).leases == []
    assert ask(world, scopes.ListScopes()).scopes[0].token == token
    assert ask(world, scopes.GetScope("jobs")).holder == ask(world, scopes.WatchScope("jobs")).holder == "h"
    assert ask(world, scopes.ResignScope("jobs")).token == token
    assert ask(world, leases.WaitForLeases(session)).leases == [1]
    ask(world, leases.RevokeLeases(session, [1]))
    upgrade = ask(world, cluster.UpgradeCluster())
    assert upgrade.previous_level == upgrade.feature_level
    old = world.leader()
    assert ask(world, cluster.TransferLeader()).drained
    assert "hands-over" in [each.event for each in ask(world, cluster.GetEvents(), old).happened]


def test_the_node_filters_commands_by_time_and_error(world):
    world.advance(1)
    world.done(world.leader(), "b")
    b = ask(world, commands.GetCommand("b"))

    def ids(**filters):
        return [each.id for each in ask(world, commands.ListCommands(**filters)).commands]

    assert (ids(since_ns=b.submitted_ns), ids(until_ns=b.submitted_ns), ids(error="x")) == (["b"], ["a"], [])


def test_every_admin_method_is_served_and_only_diagnostic_methods_default_to_stale_reads(world):
    served = {name: request.method for name, (request, _) in world.leader().router.handlers.items()}
    del served["registers.read"]
    # A simulated node has no configuration file to reload. tests/server/test_reload.py covers that method.
    assert {*served, "node.reload"} == {request.method.name for request in requests()}
    stale = {name for name, method in served.items() if method.consistency == "stale"}
    assert stale == {"status", "events", "machine.status"}


def test_halt_leaves_only_the_changes_that_an_operator_needs(world):
    assert {each.method.name for each in requests() if each.method.writes and each.method.while_halted} == {
        *("cluster.accept", "command.cancel", "resource.pause", "resource.resume", "token.revoke", "cert.revoke"),
        *("command.begin_cancel", "command.cancel_many"),
        *("member.add", "member.promote", "member.remove", "node.reload"),
        *("cluster.transfer_leader", "cluster.step_down", "cluster.upgrade", "cluster.allow", "cluster.release"),
        *("machine.dismiss", "machine.upgrade", "machine.keep", "machine.shrink"),
    }
    for node in world.up():
        node.sources.halt = lambda: Cause("this log is an older copy", "")
    for node in world.up():
        with pytest.raises(Busy if node.leads else NotLeader):
            ask(world, resources.ClaimResource("ledger"), node)
    assert ask(world, resources.PauseResource("ledger")).paused
    assert ask(world, log.BeginSnapshot()).session
