"""Which handshakes are accepted, and each reason for refusing one."""

from typing import Any

import msgspec
import pytest

from fencepost.base.errors import BootstrapMismatch, HandshakeRefused, NotAMember, Outcome
from fencepost.transport.wire.codec import Hello
from fencepost.transport.wire.handshake import (
    CLIENT_VERSION,
    NODE_ID_BYTES_MAX,
    PEER_VERSION,
    check_client_hello,
    check_peer_hello,
    check_welcome,
    check_welcome_to_client,
    hello_of_client,
    hello_to_peer,
    welcome_to_client,
    welcome_to_peer,
)

from ..samples import local_node

N1 = local_node("n1")
N2 = local_node("n2")
KNOWN = {"n2": "instance-of-n2"}

REFUSALS: list[tuple[dict[str, Any], str]] = [
    ({"version": PEER_VERSION + 1}, "speaks protocol version 4, this one only up to 3"),
    ({"version": 1}, "speaks protocol version 1, this one needs 3"),
    ({"cluster_id": "cluster-b"}, "belongs to cluster 'cluster-b'"),
    ({"cluster_id": ""}, "belongs to cluster ''"),
    ({"incarnation": 2}, "incarnation 2"),
    ({"node_id": "n1"}, "also has the id n1|n1 answers"),
    ({"instance_id": "other"}, "disk was wiped or replaced"),
    ({"instance_id": ""}, "sent no instance"),
]


def check_hello(hello: Hello) -> None:
    check_peer_hello(N1, hello, peers=("n2", "n3"), known_instances=KNOWN)


def test_known_peer_is_admitted() -> None:
    check_hello(hello_to_peer(N2, "n1"))
    check_welcome(N1, "n2", welcome_to_peer(N2), known_instances=KNOWN)


def test_new_peer_is_admitted() -> None:
    check_peer_hello(N1, hello_to_peer(N2, "n1"), peers=("n2",), known_instances={})
    check_welcome(N1, "n2", welcome_to_peer(N2), known_instances={})


@pytest.mark.scenario("S21", "S38")
@pytest.mark.requirement(17)
@pytest.mark.parametrize(
    ("changes", "says"),
    [
        *REFUSALS,
        ({"role": "client"}, "peer port"),
        ({"to_node_id": "n3"}, "wants to reach n3, but this is n1"),
        ({"to_node_id": ""}, "wants to reach nobody"),
        ({"node_id": ""}, "not a node id"),
        ({"node_id": "n 2"}, "not a node id"),
        ({"node_id": "n2\n"}, "not a node id"),
        ({"node_id": "ä" * (NODE_ID_BYTES_MAX // 2 + 1)}, "not a node id"),
    ],
)
def test_each_mismatch_in_the_hello_of_a_dialling_peer_is_refused(changes: dict[str, Any], says: str) -> None:
    hello = msgspec.structs.replace(hello_to_peer(N2, "n1"), **changes)
    with pytest.raises(HandshakeRefused, match=says) as caught:
        check_hello(hello)
    assert caught.value.outcome is Outcome.REFUSED


@pytest.mark.scenario("S38")
@pytest.mark.parametrize(("changes", "says"), [*REFUSALS, ({"node_id": "n9"}, "expected n2, but n9 answers")])
def test_each_mismatch_in_the_answer_of_a_dialled_peer_is_refused(changes: dict[str, Any], says: str) -> None:
    welcome = msgspec.structs.replace(welcome_to_peer(N2), **changes)
    with pytest.raises(HandshakeRefused, match=says):
        check_welcome(N1, "n2", welcome, known_instances=KNOWN)


def test_unlisted_member_is_admitted() -> None:
    """An unknown node may be a new member, and this node may learn that only from the log entries that it sends."""
    hello = hello_to_peer(local_node("n9"), "n1")
    check_peer_hello(N1, hello, peers=(), known_instances={})
    check_peer_hello(N1, hello, peers=("n2",), known_instances={"n9": "instance-of-n9"})


@pytest.mark.scenario("S21")
def test_unlisted_node_with_another_disk_is_refused() -> None:
    hello = hello_to_peer(local_node("n9"), "n1")
    with pytest.raises(HandshakeRefused, match="disk was wiped or replaced") as caught:
        check_peer_hello(N1, hello, peers=("n2",), known_instances={"n9": "other"})
    assert "if it was never a member" in caught.value.next_step
    with pytest.raises(HandshakeRefused, match="disk was wiped or replaced") as caught:
        check_peer_hello(N1, hello, peers=("n9",), known_instances={"n9": "other"})
    assert "never a member" not in caught.value.next_step


def test_removed_node_is_refused_unless_listed_again() -> None:
    hello = hello_to_peer(N2, "n1")
    with pytest.raises(NotAMember, match="n2 is not a member of cluster 'cluster-a'") as caught:
        check_peer_hello(N1, hello, peers=("n3",), known_instances=KNOWN, retired=("n2",))
    assert caught.value.code == "NOT_A_MEMBER"
    assert "node id that was never used" in caught.value.next_step
    check_peer_hello(N1, hello, peers=("n2",), known_instances=KNOWN, retired=("n2",))


# -- bootstrapped with different voters ---------------------------------------------------------------

FIRST = N1._replace(bootstrap_voters=("n1", "n2", "n3"))


@pytest.mark.scenario("S38")
@pytest.mark.parametrize("voters", [("n2", "n3", "n4"), ("n1", "n2"), ("n1", "n2", "n3", "n4"), ("n2",)])
def test_different_initial_voters_are_refused(voters: tuple[str, ...]) -> None:
    other = N2._replace(bootstrap_voters=voters)
    with pytest.raises(BootstrapMismatch, match="n1, n2, n3, and node n2 with others") as caught:
        check_peer_hello(FIRST, hello_to_peer(other, "n1"), peers=("n2", "n3"), known_instances={})
    assert (caught.value.code, caught.value.outcome) == ("BOOTSTRAP_MISMATCH", Outcome.REFUSED)
    with pytest.raises(BootstrapMismatch, match="n1, n2, n3, and node n2 with others"):
        check_welcome(FIRST, "n2", welcome_to_peer(other), known_instances={})
    # The refusal does not depend on which node dials.
    with pytest.raises(BootstrapMismatch, match="and node n1 with others"):
        check_peer_hello(other, hello_to_peer(FIRST, "n2"), peers=(), known_instances={})
    with pytest.raises(BootstrapMismatch, match="and node n1 with others"):
        check_welcome(other, "n1", welcome_to_peer(FIRST), known_instances={})


@pytest.mark.parametrize(
    ("one", "other"),
    [
        (("n1", "n2", "n3"), ("n3", "n1", "n2")),  # Order does not matter.
        (("n1", "n2", "n3"), ()),  # The second node joined later, so it has no initial voters.
        ((), ("n2", "n3", "n4")),
        ((), ()),
    ],
)
def test_nodes_with_the_same_initial_voters_and_nodes_that_joined_later_are_admitted(
    one: tuple[str, ...], other: tuple[str, ...]
) -> None:
    here, there = N1._replace(bootstrap_voters=one), N2._replace(bootstrap_voters=other)
    check_peer_hello(here, hello_to_peer(there, "n1"), peers=(), known_instances={})
    check_welcome(here, "n2", welcome_to_peer(there), known_instances={})


def test_a_peer_without_a_digest_of_initial_voters_is_treated_as_having_joined_later() -> None:
    """Older versions omit the digest of the initial voters, and must be able to read a handshake that has it."""
    for sent in (hello_to_peer(FIRST, "n2"), welcome_to_peer(FIRST)):
        fields = msgspec.msgpack.decode(msgspec.msgpack.encode(sent))
        assert len(bytes.fromhex(fields.pop("bootstrap_digest"))) == 16
        read = msgspec.msgpack.decode(msgspec.msgpack.encode(fields), type=type(sent))
        assert read == msgspec.structs.replace(sent, bootstrap_digest="")


def test_bootstrap_digest_is_stable() -> None:
    """All versions must agree on the digest: 16 bytes of BLAKE2b of `n1 n2 n3`, computed independently."""
    assert FIRST.bootstrap_digest == "81d73b4220601f6ecc00c89a1c5d15a1"


def test_a_changed_disk_is_reported_in_preference_to_different_initial_voters() -> None:
    """If a directory was wiped and recreated with other voters, the lost data is the more important error."""
    other = N2._replace(instance_id="other", bootstrap_voters=("n2", "n4"))
    with pytest.raises(HandshakeRefused, match="disk was wiped or replaced"):
        check_peer_hello(FIRST, hello_to_peer(other, "n1"), peers=("n2",), known_instances=KNOWN)


def test_clients_get_no_bootstrap_digest() -> None:
    assert welcome_to_client(FIRST).bootstrap_digest == ""


def test_wrong_port_is_reported_before_version() -> None:
    """Peers and clients have separate protocol versions, so comparing them would give a misleading error."""
    assert PEER_VERSION != CLIENT_VERSION
    with pytest.raises(HandshakeRefused, match="peer port of node n1, but a client connected"):
        check_hello(hello_of_client())
    with pytest.raises(HandshakeRefused, match="client port of node n1, but a peer connected"):
        check_client_hello(N1, hello_to_peer(N2, "n1"))


def test_client_is_admitted_with_or_without_cluster_id() -> None:
    check_client_hello(N1, hello_of_client())
    check_client_hello(N1, hello_of_client("cluster-a"))
    check_welcome_to_client("", welcome_to_client(N1))
    check_welcome_to_client("cluster-a", welcome_to_client(N1))


@pytest.mark.parametrize(
    ("changes", "says"),
    [
        ({"version": 7}, "protocol version 7"),
        ({"role": "peer", "node_id": "n2"}, r"client port of node n1, but a peer connected \(n2\)"),
        ({"cluster_id": "cluster-b"}, "asks for cluster 'cluster-b'"),
        ({"to_node_id": "n2"}, "asks for node n2"),
    ],
)
def test_each_mismatch_in_the_hello_of_a_client_is_refused(changes: dict[str, Any], says: str) -> None:
    hello = msgspec.structs.replace(hello_of_client(), **changes)
    with pytest.raises(HandshakeRefused, match=says):
        check_client_hello(N1, hello)


def test_a_client_refuses_another_cluster() -> None:
    with pytest.raises(HandshakeRefused, match="belongs to cluster 'cluster-a', not to 'cluster-b'"):
        check_welcome_to_client("cluster-b", welcome_to_client(N1))
