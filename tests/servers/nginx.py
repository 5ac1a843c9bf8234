"""nginx with one worker process, in a folder of the test."""

import signal
import subprocess

import pytest

from fencepost.jepsen.rigs.servers import Server

from ..waiting import eventually_async
from .program import require

CONFIGURATION = """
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
    name = "nginx"
    crash_signal = signal.SIGTERM  # Unlike SIGKILL, this also ends the worker process.

    def command(self):
        (self.folder / "nginx.conf").write_text(CONFIGURATION)
        return [require("nginx", package="nginx"), "-p", str(self.folder), "-e", "stderr", "-c", "nginx.conf"]

    async def serve(self, site):
        """Start or reload with ``site`` as the content of the http block. No earlier configuration is in use after."""
        (self.folder / "site.conf").write_text(site)
        if self.process is None:
            await self.start()
            return
        old = await eventually_async(self._workers, what="nginx has a worker process")
        self.process.send_signal(signal.SIGHUP)
        await eventually_async(lambda: not old & self._workers(), what="nginx has reloaded", interval_s=0.1)

    def _workers(self):
        return set(subprocess.run(["pgrep", "-P", str(self.process.pid)], capture_output=True).stdout.split())


@pytest.fixture
def nginx(tmp_path):
    """An nginx that starts at the first ``serve``. It should listen on ``port``."""
    server = Nginx(tmp_path)
    yield server
    server.end()
