"""The kernel names a caller's user, and a door admits only its own."""

import os
import socket
import struct
import sys
from contextlib import ExitStack

import pytest

from fencepost.base.errors import ConfigurationError
from fencepost.transport import door, socket_owner
from fencepost.transport.door import Door
from fencepost.transport.socket_owner import owner_of

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="only Linux tells a socket's user")


@pytest.fixture
def connect():
    """Returns the caller's socket, and both addresses as the server sees them."""

    def connect(listen="127.0.0.1", dial="127.0.0.1"):
        family = socket.AF_INET6 if ":" in listen else socket.AF_INET
        try:
            server = stack.enter_context(socket.create_server((listen, 0), family=family))
            # Without a bind, the caller may share its port with other connections, and no test could listen there.
            address = dial, server.getsockname()[1]
            caller = stack.enter_context(socket.create_connection(address, source_address=("", 0)))
        except OSError:
            if ":" not in listen + dial:
                raise
            pytest.skip("needs IPv6")
        accepted = stack.enter_context(server.accept()[0])
        return caller, (accepted.getpeername(), accepted.getsockname())

    with ExitStack() as stack:
        yield connect


@pytest.mark.parametrize(
    "hosts", [("127.0.0.1",) * 2, ("127.0.1.1",) * 2, ("::1",) * 2, ("127.0.0.1", "::ffff:127.0.0.1")]
)
def test_own_user_is_admitted_also_after_it_has_finished_sending(connect, hosts):
    caller, ends = connect(*hosts)
    caller.shutdown(socket.SHUT_WR)
    assert (owner_of(*ends), Door().admits(*ends)) == (os.geteuid(), True)


def test_closed_socket_is_nobodys_although_the_kernel_calls_it_roots(connect):
    caller, ends = connect()
    caller.close()
    assert (owner_of(*ends), Door(admits_root=True).admits(*ends)) == (None, False)


def test_listener_on_the_port_of_a_reset_caller_does_not_vouch_for_it(connect):
    caller, ends = connect()
    caller.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    caller.close()
    with socket.create_server(ends[0]):
        assert owner_of(*ends) is None


@pytest.mark.parametrize(
    ("settings", "admitted"),
    [
        ({}, {7}),
        ({"admits_root": True}, {0, 7}),
        ({"insecure": True}, {0, 7, 8, None}),
        ({"asks_everyone": True, "insecure": True}, set()),
    ],
)
def test_who_is_admitted(monkeypatch, settings, admitted):
    monkeypatch.setattr(os, "geteuid", lambda: 7)
    monkeypatch.setattr(door, "owner_of", lambda remote, own: remote[1])
    assert {
        user for user in (0, 7, 8, None) if Door(**settings).admits(("127.0.0.1", user), ("127.0.0.1", 1))
    } == admitted


def test_loopback_is_trusted_only_where_the_system_cannot_tell(monkeypatch):
    callers = [(host, 1) for host in ("127.0.0.1", "::1", "192.0.2.1")]
    assert [Door().admits(each, each) for each in callers] == [False, False, False]
    monkeypatch.setattr(door, "knows_owners", socket_owner.knows_owners.__wrapped__)
    monkeypatch.setattr(sys, "platform", "darwin")
    assert [Door().admits(each, each) for each in callers] == [True, True, False]


def test_lack_of_descriptors_admits_nobody_and_is_not_taken_for_a_system_that_cannot_tell(connect, monkeypatch):
    def exhausted(*arguments, **options):
        raise OSError(24, "Too many open files")

    _, ends = connect()
    socket_owner.knows_owners.cache_clear()
    with monkeypatch.context() as patch:
        patch.setattr(socket, "socket", exhausted)
        assert not Door().admits(*ends)
    assert socket_owner.knows_owners()


@pytest.mark.parametrize("host", ["0.0.0.0", "::", "192.0.2.1", "a-name"])
def test_port_for_other_machines_needs_a_credential_or_insecure(host):
    with pytest.raises(ConfigurationError, match="the port is not opened"):
        Door().check("the port", ["127.0.0.1", host])
    for allowed, hosts in (
        (Door(), ["::1", "127.0.1.1"]),
        (Door(insecure=True), [host]),
        (Door(asks_everyone=True), [host]),
    ):
        allowed.check("the port", hosts)
