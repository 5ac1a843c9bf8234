"""Workers as processes of their own."""

from collections.abc import Callable
from pathlib import Path

from fencepost.jepsen.rigs.servers import Server
from fencepost.testing.cluster.local import node_command

SECRET = "a-secret-of-the-tests"


class WorkerProcess(Server):
    """Runs ``command(port)``, by default ``fencepost worker effects:outbox``, in ``folder``."""

    name = "worker"

    def __init__(self, folder: Path, command: Callable[[int], list[str]] | None = None, **environment: str) -> None:
        super().__init__(folder)
        self.url = f"http://127.0.0.1:{self.port}"
        self.environment = {"FENCEPOST_WORKER_SECRET": SECRET, **environment}
        self._command = command or (lambda port: worker_command(f"127.0.0.1:{port}"))

    def command(self) -> list[str]:
        variables = [f"{name}={value}" for name, value in self.environment.items()]
        return ["sh", "-c", 'cd "$0" && exec env "$@"', str(self.folder), *variables, *self._command(self.port)]


def worker_command(listen: str) -> list[str]:
    return [*node_command(), "worker", "effects:outbox", "--listen", listen]
