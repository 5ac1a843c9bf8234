"""A three-node etcd as the peer, driven by h2load: both from Debian (etcd-server, nghttp2-client)."""

import json
import re
import shutil
import struct
import subprocess
import time
import urllib.request
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import NamedTuple

from fencepost.jepsen.rigs.servers import Server
from fencepost.testing.cluster.local import free_peer_addresses

KEY_BYTES = 16
PUT_PATH = "/etcdserverpb.KV/Put"
RANGE_PATH = "/etcdserverpb.KV/Range"
START_TIMEOUT_S = 30.0
NEEDED = {"etcd": "apt-get install etcd-server", "h2load": "apt-get install nghttp2-client"}


class Figures(NamedTuple):
    """One measurement: operations per second and latencies in milliseconds."""

    rate: float
    p50_ms: float
    p99_ms: float


def missing() -> list[str]:
    """The commands that install what is missing to measure etcd."""
    return [command for program, command in NEEDED.items() if shutil.which(program) is None]


def put_request(value_bytes: int) -> bytes:
    """``PutRequest{key, value}``."""
    return _framed(_field(1, b"k" * KEY_BYTES) + _field(2, b"v" * value_bytes))


def _field(number: int, data: bytes) -> bytes:
    length, encoded = len(data), b""
    while length > 127:
        encoded += bytes([length & 127 | 128])
        length >>= 7
    return bytes([number << 3 | 2]) + encoded + bytes([length]) + data


def _framed(message: bytes) -> bytes:
    """One gRPC message, after a flag byte and its length."""
    return b"\0" + struct.pack(">I", len(message)) + message


class Etcd:
    """A running cluster; ``leader`` is the client address of its leader."""

    def __init__(self, directory: Path, members: dict[str, Server], body: Path) -> None:
        self._directory = directory
        self.members = members
        self.leader = _find_leader(list(members))
        self._body = body

    def put(self, submitters: int, requests: int, *, connections: int = 1, member: str = "") -> Figures:
        """``requests`` puts with ``submitters`` outstanding, over ``connections`` to ``member`` or the leader."""
        return self._drive(f"{member or self.leader}{PUT_PATH}", self._body, submitters, requests, connections)

    def get(self, submitters: int, requests: int, *, connections: int = 1, member: str = "") -> Figures:
        """The same for linearizable reads of the key that :meth:`put` wrote."""
        body = self._directory / "range.bin"
        body.write_bytes(_framed(_field(1, b"k" * KEY_BYTES)))
        url = f"{member or self.leader}{RANGE_PATH}"
        # A gRPC error also has the HTTP status 200, but it does not carry the value.
        return self._drive(url, body, submitters, requests, connections, reply_bytes=self._body.stat().st_size)

    def _drive(
        self, url: str, body: Path, submitters: int, requests: int, connections: int, reply_bytes: int = 0
    ) -> Figures:
        log = self._directory / "h2load.log"
        log.unlink(missing_ok=True)
        command = [
            "h2load", "-n", str(requests), "-c", str(connections), "-m", str(max(submitters // connections, 1)),
            "-d", str(body), "-H", "content-type: application/grpc", "-H", "te: trailers",
            "--log-file", str(log), f"http://{url}",
        ]  # fmt: skip
        output = subprocess.run(command, check=True, capture_output=True, text=True, timeout=120).stdout
        received = int(re.findall(r"\((\d+)\) data", output)[0])
        if f"{requests} succeeded" not in output or received < requests * reply_bytes:
            raise RuntimeError(f"h2load did not succeed in every request:\n{output}")
        finished = next(line for line in output.splitlines() if line.startswith("finished in"))
        rate = float(finished.split(",")[1].split()[0])
        times_us = sorted(int(line.split("\t")[2]) for line in log.read_text().splitlines())
        return Figures(rate, _quantile(times_us, 0.5) / 1e3, _quantile(times_us, 0.99) / 1e3)


def _quantile(ordered: list[int], share: float) -> float:
    return float(ordered[min(int(len(ordered) * share), len(ordered) - 1)])


@contextmanager
def running(directory: Path, value_bytes: int, *flags: str) -> Iterator[Etcd]:
    """Start three etcd processes under ``directory``, wait for a leader, end them again."""
    directory.mkdir(parents=True)
    peers = free_peer_addresses(["a", "b", "c"])
    with ExitStack() as stack:
        members = [stack.enter_context(_Member(directory, name, peers, flags)) for name in peers]
        body = directory / "put.bin"
        body.write_bytes(put_request(value_bytes))
        yield Etcd(directory, {f"127.0.0.1:{member.port}": member for member in members}, body)


class _Member(Server):
    def __init__(self, folder: Path, name: str, peers: dict[str, str], flags: tuple[str, ...]) -> None:
        self.name, self._peers, self._flags = name, peers, flags
        super().__init__(folder)

    def command(self) -> list[str]:
        peer, client = f"http://{self._peers[self.name]}", f"http://127.0.0.1:{self.port}"
        initial = ",".join(f"{name}=http://{address}" for name, address in self._peers.items())
        return [
            "etcd", "--name", self.name, "--data-dir", str(self.folder / self.name),
            "--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer,
            "--listen-client-urls", client, "--advertise-client-urls", client,
            "--initial-cluster", initial, "--initial-cluster-state", "new", "--log-level", "error", *self._flags,
        ]  # fmt: skip


def _find_leader(clients: list[str]) -> str:
    """Ask the nodes over the JSON gateway until one reports that it is the leader."""
    deadline = time.monotonic() + START_TIMEOUT_S
    while time.monotonic() < deadline:
        for client in clients:
            request = urllib.request.Request(f"http://{client}/v3/maintenance/status", data=b"{}", method="POST")
            try:
                with urllib.request.urlopen(request, timeout=2) as answer:
                    status = json.load(answer)
            except OSError, ValueError:
                continue
            if status.get("leader", "0") == status["header"]["member_id"]:
                return client
        time.sleep(0.1)
    raise RuntimeError(f"etcd had no leader within {START_TIMEOUT_S:g} s")
