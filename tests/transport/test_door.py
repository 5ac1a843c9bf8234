"""The kernel names a caller's user, and a door admits only its own."""

import os
import re
import socket
import struct
import sys
from contextlib import ExitStack
from itertools import product

import pytest

from fencepost.base.errors import ConfigurationError
from fencepost.transport import door, socket_owner
from fencepost.transport.door import Door
from fencepost.transport.socket_owner import owner_of

from ..processes import run_process
from ..sandbox import WITHOUT_NETLINK

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="only Linux tells a socket's user")


def admits(each, *ends):
    return each.refusal(*ends) is None


@pytest.fixture(params=["netlink", "tables"])
def source(request, monkeypatch):
    if request.param == "tables":
        monkeypatch.setattr(socket_owner, "_has_netlink", lambda: False)


@pytest.fixture
def connect():
    """Returns the caller's socket, and both addresses as the server sees them."""

    def connect(listen="127.0.0.1", dial="127.0.0.1"):
        family = socket.AF_INET6 if ":" in listen else socket.AF_INET
        try:
            server = stack.enter_context(
                socket.create_server((listen, 0), family=family, dualstack_ipv6="." in listen and ":" in listen)
            )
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


@pytest.mark.usefixtures("source")
@pytest.mark.parametrize(
    "hosts", [("127.0.1.1",) * 2, ("::1",) * 2, *product(["127.0.0.1", "::ffff:127.0.0.1"], repeat=2)]
)
def test_own_user_is_admitted_also_after_it_has_finished_sending(connect, hosts):
    caller, ends = connect(*hosts)
    caller.shutdown(socket.SHUT_WR)
    assert (owner_of(*ends), admits(Door(), *ends)) == (os.geteuid(), True)


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can give a socket away")
@pytest.mark.usefixtures("source")
@pytest.mark.parametrize("hosts", [("127.0.0.1",) * 2, ("::1",) * 2, ("127.0.0.1", "::ffff:127.0.0.1")])
def test_the_user_is_that_of_the_callers_end_of_this_connection(connect, hosts):
    (_, before), (caller, ends), (_, after) = (connect(*hosts) for _ in range(3))
    os.fchown(caller.fileno(), 4321, -1)
    assert [owner_of(*each) for each in (before, ends, after)] == [0, 4321, 0]
    assert not admits(Door(), *ends)


@pytest.mark.usefixtures("source")
def test_closed_socket_is_nobodys_although_the_kernel_calls_it_roots(connect):
    caller, ends = connect()
    caller.close()
    assert (owner_of(*ends), admits(Door(admits_root=True), *ends)) == (None, False)


@pytest.mark.usefixtures("source")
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
        user for user in (0, 7, 8, None) if admits(Door(**settings), ("127.0.0.1", user), ("127.0.0.1", 1))
    } == admitted


def test_loopback_is_trusted_only_outside_linux(monkeypatch):
    callers = [(host, 1) for host in ("127.0.0.1", "::1", "192.0.2.1")]
    assert [admits(Door(), each, each) for each in callers] == [False, False, False]
    monkeypatch.setattr(sys, "platform", "darwin")
    assert [admits(Door(), each, each) for each in callers] == [True, True, False]


def test_lack_of_descriptors_admits_nobody_and_is_not_taken_for_a_lack_of_netlink(connect, monkeypatch):
    def exhausted(*arguments, **options):
        raise OSError(24, "Too many open files")

    _, ends = connect()
    socket_owner._has_netlink.cache_clear()
    with monkeypatch.context() as patch:
        patch.setattr(socket, "socket", exhausted)
        assert "Too many open files" in Door().refusal(*ends).message
    assert socket_owner._has_netlink()


CALLS_ITSELF = """
import os, socket, sys
from fencepost.transport.door import Door

"".encode("idna")
exec(sys.argv[1])
with socket.create_server(("127.0.0.1", 0)) as server, socket.create_connection(server.getsockname()):
    accepted = server.accept()[0]
    refusal = Door(for_strangers="a token").refusal(accepted.getpeername(), accepted.getsockname())
print(f"{refusal.message}; {refusal.next_step}" if refusal else "admitted")
"""


@pytest.mark.slow
@pytest.mark.skipif(os.geteuid() != 0, reason="only root can change its user and its root directory")
@pytest.mark.parametrize(
    ("wrapper", "then", "says"),
    [
        ((), "os.setuid(65534)", "^admitted"),
        ((), "os.chroot('.')", "^admitted"),
        (WITHOUT_NETLINK, "", "^admitted"),
        (("unshare", "--map-root-user"), "", "^admitted"),
        (("unshare", "--map-user=1000", *WITHOUT_NETLINK), "", "^admitted"),
        (("unshare", "--user"), "", "all unmapped users as 65534.* maps to another id"),
        (("unshare", "--map-user=65534"), "", "all unmapped users as 65534"),
        (("unshare", "--user", *WITHOUT_NETLINK), "", "all unmapped users as 65534"),
        (WITHOUT_NETLINK, "os.chroot('.')", "cannot tell.*/proc/self/net/tcp.*AF_NETLINK"),
    ],
)
def test_own_user_is_admitted_in_a_sandbox_only_if_it_can_be_told_from_others(tmp_path, wrapper, then, says):
    if run_process([*wrapper, "true"], exits=None).returncode:
        pytest.skip("cannot make this sandbox")  # Some machines forbid the namespaces that it needs.
    assert re.search(says, run_process([*wrapper, sys.executable, "-c", CALLS_ITSELF, then], cwd=tmp_path).stdout)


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
