"""Starts the servers behind resources, for fault tests, the test suite and benchmarks."""

import asyncio
import os
import shutil
import signal
import socket
import subprocess
import time
from pathlib import Path
from typing import Self

from ...base.errors import ConfigurationError
from ...testing.cluster.local import free_port

TIMEOUT_S = 60.0


def reachable(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


def find_program(*names: str, package: str) -> str:
    """The first of ``names`` that is installed. Raises ConfigurationError, naming the Debian package."""
    # Debian leaves PostgreSQL's programs out of PATH, and leaves /usr/sbin out of the PATH of ordinary users.
    versions = sorted(Path("/usr/lib/postgresql").glob("*/bin"), key=lambda path: -float(path.parent.name))
    path = os.pathsep.join([*map(str, versions), *os.get_exec_path(), "/usr/sbin"])
    for name in names:
        if found := shutil.which(name, path=path):
            return found
    raise ConfigurationError(
        f"{names[0]} is not installed", next_step=f"apt-get install --no-install-recommends {package}"
    )


def child_command(command: list[str], ending: signal.Signals = signal.SIGKILL, user: str | None = None) -> list[str]:
    """On Linux, make the command run as ``user``, and get ``ending`` when the thread that started it ends."""
    if shutil.which("setpriv") is None:
        return command
    account = [] if user is None else [f"--reuid={user}", f"--regid={user}", "--clear-groups"]
    return ["setpriv", *account, "--pdeathsig", ending.name, "--", *command]


class Server:
    """A process on a free loopback port that runs during a ``with`` or ``async with`` block.

    A subclass defines ``command``. On Linux the process also ends with the thread that started it.
    """

    name = "server"
    user: str | None = None
    crash_signal = signal.SIGKILL

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.port = free_port()
        self.process: subprocess.Popen[bytes] | None = None
        self.options: dict[str, str] = {}
        """The settings given to the latest start, for ``command`` to pass on."""
        self._output = folder / f"{self.name}.log"

    def command(self) -> list[str]:
        raise NotImplementedError

    def ready(self) -> bool:
        return reachable(self.port)

    def __enter__(self) -> Self:
        self.start_blocking()
        return self

    def __exit__(self, *_: object) -> None:
        self.end()

    async def __aenter__(self) -> Self:
        await self.start()
        return self

    async def __aexit__(self, *_: object) -> None:
        self.end()

    def start_blocking(self, **options: str) -> None:
        self._wait_until_ready(self._spawn(options))

    async def start(self, **options: str) -> None:
        await asyncio.to_thread(self._wait_until_ready, self._spawn(options))

    def end(self, number: signal.Signals | None = None) -> None:
        """Send a signal, by default one that crashes the server, and wait for it to exit."""
        process, self.process = self.process, None
        if process is not None:
            process.send_signal(number or self.crash_signal)
            try:
                process.wait(TIMEOUT_S)
            finally:
                process.kill()

    def _spawn(self, options: dict[str, str]) -> subprocess.Popen[bytes]:
        self.options = options
        with self._output.open("ab") as log:
            self.process = subprocess.Popen(
                self._as_user(self.command()), stdin=subprocess.DEVNULL, stdout=log, stderr=log, process_group=0
            )
        return self.process

    def _wait_until_ready(self, process: subprocess.Popen[bytes]) -> None:
        deadline = time.monotonic() + TIMEOUT_S
        while not self.ready():
            if process.poll() is not None or time.monotonic() > deadline:
                self.end()
                output = self._output.read_text(errors="replace")[-2000:]
                raise ConfigurationError(f"{self.name} did not start: {output}")
            time.sleep(0.01)

    def _as_user(self, command: list[str]) -> list[str]:
        return child_command(command, self.crash_signal, self.user)


class PostgresServer(Server):
    """A PostgreSQL server with superuser ``owner``, database ``postgres`` and no password. The system account ``user``
    must be able to enter the server's folder. With ``primary``, it is a streaming standby of that server.
    """

    name = "postgres"
    user = "postgres" if os.geteuid() == 0 else None  # PostgreSQL refuses to run as root.
    crash_signal = signal.SIGQUIT  # Unlike SIGKILL, SIGQUIT also ends the postmaster's children.

    def __init__(self, folder: Path, primary: PostgresServer | None = None) -> None:
        super().__init__(folder)
        self.data = folder.absolute() / "postgres"
        self.data.mkdir(mode=0o700, parents=True)
        if self.user is not None:
            shutil.chown(self.data, self.user)
        if primary is None:
            self._create("initdb", "--username=owner", "--auth=trust", "--encoding=UTF8", "--locale=C")
        else:
            self._create("pg_basebackup", f"--dbname={primary.url}", "--write-recovery-conf", "--checkpoint=fast")

    @property
    def url(self) -> str:
        return f"postgresql://owner@127.0.0.1:{self.port}/postgres"

    def _create(self, program: str, *arguments: str) -> None:
        command = [find_program(program, package="postgresql"), "-D", str(self.data), "--no-sync", *arguments]
        made = subprocess.run(self._as_user(command), capture_output=True, cwd="/")
        if made.returncode:
            raise ConfigurationError(f"{program} failed: {made.stderr.decode(errors='replace').strip()}")

    def command(self) -> list[str]:
        settings = {"port": self.port, "listen_addresses": "127.0.0.1", "unix_socket_directories": "", **self.options}
        flags = [f"--{name}={value}" for name, value in settings.items()]
        return [find_program("postgres", package="postgresql"), "-D", str(self.data), *flags]

    def ready(self) -> bool:
        probe = [find_program("pg_isready", package="postgresql"), "-q", "-d", self.url]
        return super().ready() and subprocess.run(probe).returncode == 0


_NGINX = """
daemon off;
user root;  # If the tests run as root, the default user could not enter their folders. Otherwise this is ignored.
pid nginx.pid;
events {}
http {
    access_log off;
    client_body_temp_path body;
    proxy_temp_path proxy;
    fastcgi_temp_path fastcgi;
    uwsgi_temp_path uwsgi;
    scgi_temp_path scgi;
    include site.conf;
}
"""


class Nginx(Server):
    """nginx with one worker process. The file ``site`` is the content of its http block."""

    name = "nginx"
    crash_signal = signal.SIGTERM  # Unlike SIGKILL, this also ends the worker process.

    def __init__(self, folder: Path) -> None:
        super().__init__(folder)
        self.site = folder / "site.conf"

    def command(self) -> list[str]:
        (self.folder / "nginx.conf").write_text(_NGINX)
        return [find_program("nginx", package="nginx"), "-p", str(self.folder), "-e", "stderr", "-c", "nginx.conf"]
