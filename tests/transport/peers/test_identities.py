"""Handshakes detect and refuse copies of a data directory, and nodes of another incarnation."""

import pytest
from structlog.testing import capture_logs

from fencepost.base.errors import (
    ClusterMismatch,
    DirectoryCopied,
    HandshakeRefused,
    IncarnationMismatch,
    InstanceChanged,
    TransportError,
)
from fencepost.transport.peers.identities import PeerIdentities
from fencepost.transport.wire.handshake import LocalNode, hello_to_peer, welcome_to_client, welcome_to_peer

from ..samples import local_node

N1 = local_node("n1")


def n2(boot: int, process: str) -> LocalNode:
    return local_node("n2")._replace(boot=boot, process=process)


def identities() -> PeerIdentities:
    return PeerIdentities(N1, {}, None, None)


def meet(known: PeerIdentities, node: LocalNode, *, dialled: bool = False) -> None:
    if dialled:
        known.check_welcome(node.node_id, welcome_to_peer(node))
    else:
        known.check_hello(hello_to_peer(node, "n1"))


@pytest.mark.scenario("S57")
@pytest.mark.parametrize("first_dialled", [False, True])
@pytest.mark.parametrize("second_dialled", [False, True])
def test_second_process_on_copied_directory_is_refused(first_dialled: bool, second_dialled: bool) -> None:
    known = identities()
    meet(known, n2(6, "aaaa"), dialled=first_dialled)
    with capture_logs() as lines:
        for _ in range(3):
            with pytest.raises(DirectoryCopied, match="two processes run on copies of one data directory") as caught:
                meet(known, n2(6, "bbbb"), dialled=second_dialled)
    assert "bbbb" in caught.value.message
    assert "aaaa" in caught.value.message
    assert [(line["event"], line["log_level"]) for line in lines] == [("directory_copied", "error")]
    meet(known, n2(6, "aaaa"), dialled=second_dialled)


def test_a_restarted_peer_is_not_mistaken_for_a_copy_of_its_directory() -> None:
    known = identities()
    for boot, process in ((1, "aaaa"), (2, "bbbb"), (7, "cccc"), (7, "cccc")):
        meet(known, n2(boot, process))


@pytest.mark.scenario("S21")
def test_an_older_copy_of_the_directory_is_refused() -> None:
    """A machine that was rolled back presents a lower boot number than the peer has already seen."""
    known = identities()
    meet(known, n2(7, "aaaa"))
    with pytest.raises(DirectoryCopied, match="an older copy of its data directory"):
        meet(known, n2(5, "bbbb"))


def test_lower_boot_number_is_refused_after_a_higher_one() -> None:
    known = identities()
    meet(known, n2(6, "aaaa"))
    meet(known, n2(7, "bbbb"))  # A higher boot number looks like a restart.
    with pytest.raises(DirectoryCopied):
        meet(known, n2(6, "aaaa"))


def test_clients_get_no_process_identity() -> None:
    welcome = welcome_to_client(n2(6, "aaaa"))
    assert (welcome.boot, welcome.process) == (0, "")


@pytest.mark.parametrize(
    ("changed", "kind"),
    [
        ({"cluster_id": "other"}, ClusterMismatch),
        ({"incarnation": 2}, IncarnationMismatch),
        ({"instance_id": "other"}, InstanceChanged),
    ],
)
def test_each_refusal_has_its_own_code(changed: dict[str, object], kind: type[HandshakeRefused]) -> None:
    known = identities()
    meet(known, n2(1, "aaaa"))
    for dialled in (False, True):
        with pytest.raises(HandshakeRefused) as caught:
            meet(known, n2(2, "bbbb")._replace(**changed), dialled=dialled)
        assert type(caught.value) is kind
        assert caught.value.next_step


class OpenConnection:
    closed = False

    def probe(self, alive):
        self.answer_ping = alive


@pytest.mark.parametrize("still_running", [False, True])
def test_restarted_peer_is_admitted_only_once_its_earlier_process_is_gone(still_running):
    known, earlier = identities(), OpenConnection()
    meet(known, n2(6, "aaaa"))
    known.admitted("n2", earlier)
    with pytest.raises(TransportError, match="still connected"):
        meet(known, n2(7, "bbbb"))
    if still_running:
        earlier.answer_ping()
    earlier.closed = True
    kept, refused = (n2(6, "aaaa"), n2(7, "bbbb")) if still_running else (n2(7, "bbbb"), n2(6, "aaaa"))
    for dialled in (False, True):
        meet(known, kept, dialled=dialled)
        with pytest.raises(DirectoryCopied) as caught:
            meet(known, refused, dialled=dialled)
        assert caught.value.code == ("ALREADY_RUNNING" if still_running else "DIRECTORY_COPIED")
