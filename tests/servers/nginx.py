"""nginx with one worker process, in a folder of the test."""

import signal

import pytest

from fencepost.jepsen.rigs import servers

from ..processes import run_process
from ..waiting import eventually_async
from .program import require


class Nginx(servers.Nginx):
    async def serve(self, site):
        """Start or reload with ``site`` as the content of the http block. No earlier configuration is in use after."""
        require("nginx", package="nginx")
        self.site.write_text(site)
        if self.process is None:
            await self.start()
            return
        old = await eventually_async(self._workers, what="nginx has a worker process")
        self.process.send_signal(signal.SIGHUP)
        await eventually_async(lambda: not old & self._workers(), what="nginx has reloaded", interval_s=0.1)

    def _workers(self):
        return set(run_process(["pgrep", "-P", str(self.process.pid)], text=False, exits=None).stdout.split())


@pytest.fixture
def nginx(tmp_path):
    """An nginx that starts at the first ``serve``. It should listen on ``port``."""
    server = Nginx(tmp_path)
    yield server
    server.end()
