"""Which peers a node believes when they dispute its data directory, and whose origin it takes."""

from types import SimpleNamespace

import pytest
from msgspec import structs

from fencepost.base.errors import HandshakeRefused, HistoryConflict, IncarnationMismatch, InstanceChanged
from fencepost.raft.core.configuration import Configuration
from fencepost.transport.peers.identities import PeerIdentities
from fencepost.transport.wire.handshake import hello_to_peer, welcome_to_peer
from fencepost.transport.wire.history import History

from ..samples import local_node

MEMBERS = Configuration(("n1", "n2", "n3"), learners=("n4",))


def n1(known=None, members=MEMBERS, **options):
    history = History("n1", met=known or (), configuration=lambda: members, **options)
    return PeerIdentities(local_node("n1")._replace(history=history), known or {}, None, None)


def hello(node, **fields):
    return structs.replace(hello_to_peer(local_node(node), "n1"), **fields)


def test_refusal_of_an_older_version_excludes_although_its_hello_was_admitted():
    node = n1()
    node.check_hello(hello("n2"))
    node.history.refused_by("n2", InstanceChanged("wiped"))
    with pytest.raises(HistoryConflict, match="n1 is excluded: n2 knows it"):
        node.check_hello(hello("n3"))
    with pytest.raises(HistoryConflict):
        node.check_welcome("n3", welcome_to_peer(local_node("n3")))


@pytest.mark.parametrize("error", [InstanceChanged("wiped"), IncarnationMismatch("restored")])
@pytest.mark.parametrize("peer", ["n2", "n3", "n4"])
def test_refusal_of_a_learner_or_of_a_peer_that_accepted_this_node_is_only_reported(peer, error):
    node = n1({"n2": "instance-of-n2"}, first_founder=True)
    node.check_welcome("n3", welcome_to_peer(local_node("n3")))
    node.history.refused_by(peer, error)
    assert (node.history.excluded, node.history.conflicts()) == ("", {peer: error.message})


def test_restored_node_is_not_excluded_by_a_survivor_of_the_old_incarnation():
    node = n1(first_founder=False)
    node.history.refused_by("n2", IncarnationMismatch("restored"))
    assert not node.history.excluded


@pytest.mark.parametrize(
    ("sender", "fields"),
    [("n2", {"instance_id": "wiped"}), ("n9", {}), ("n3", {"incarnation": 9}), ("n3", {"cluster_id": "other"})],
)
def test_hello_of_a_peer_that_would_be_refused_excludes_nobody(sender, fields):
    node = n1({"n2": "instance-of-n2"})
    node.retired = frozenset({"n9"})
    with pytest.raises(HandshakeRefused):
        node.check_hello(hello(sender, to_instance_id="another", **fields))
    assert not node.history.excluded


@pytest.mark.parametrize("fields", [{"instance_id": "wiped"}, {"incarnation": 9}, {"origin": "a backup"}])
def test_stray_process_under_the_id_of_a_connected_member_is_no_conflict(fields):
    """Only a new connection ends a conflict, so this one would outlast the stray process."""
    node, connection = n1(origin="first"), SimpleNamespace(closed=False)
    node.check_welcome("n2", welcome_to_peer(local_node("n2")))
    node.admitted("n2", connection)
    for closed, conflicts in ((False, []), (True, ["n2"])):
        connection.closed = closed
        with pytest.raises(HandshakeRefused):
            node.check_hello(hello("n2", **fields))
        assert list(node.history.conflicts()) == conflicts


def test_only_a_member_disputes_and_only_about_members():
    known = {"n2": "of-n2", "n9": "of-n9"}
    assert [n1(known).hello_to(peer).to_instance_id for peer in known] == ["of-n2", ""]
    assert n1(known, Configuration(("n2",))).hello_to("n2").to_instance_id == ""


def test_node_takes_the_first_origin_of_a_member_and_admits_peers_without_one():
    node = n1()
    for peer, origin in (("n9", "stray"), ("n2", "first"), ("n3", "")):
        node.check_hello(hello(peer, origin=origin))
    with pytest.raises(HistoryConflict, match="n3 comes from the second, but node n1 from the first"):
        node.check_hello(hello("n3", origin="second"))
    assert list(node.history.conflicts()) == ["n3"]
    node.check_welcome("n3", welcome_to_peer(local_node("n3")))
    assert node.history.conflicts() == {}


def test_waiting_node_takes_the_origin_of_the_cluster_that_adds_it():
    disconnects = []
    node = n1(members=Configuration(()), changed=disconnects.append)
    node.check_welcome("n3", structs.replace(welcome_to_peer(local_node("n3")), origin="restored by mistake"))
    node.check_hello(hello("n2", origin="right"))
    assert (node.history.origin, disconnects) == ("right", [True])


def test_first_entry_overrides_the_origin_of_a_peer_and_disconnects():
    disconnects = []
    node = n1(changed=disconnects.append)
    node.check_hello(hello("n2", origin="first"))
    for origin in ("first", "second"):
        node.history.take_origin(origin)
    assert (node.hello_to("n2").origin, disconnects) == ("second", [False, True])


def test_record_in_the_log_outweighs_a_peer_of_the_same_origin():
    node = n1({"n3": "wrong"}, origin="first")
    assert node.follow_record({name: f"instance-of-{name}" for name in MEMBERS.voters}) == ["n3"]
    node.check_hello(hello("n3", origin="first", to_instance_id="another"))
    assert not node.history.excluded
    node.follow_record({"n1": "another"})
    assert "the log records another data directory" in node.history.excluded
