"""Runs the whole shop until Ctrl-C. Set DATABASE_URL to use PostgreSQL instead of SQLite."""

import os
import signal
import subprocess
import sys
from contextlib import ExitStack, suppress
from pathlib import Path

SHOP, WORKER, NODE, CLIENT = "127.0.0.1:7400", "127.0.0.1:7401", "127.0.0.1:7001", "127.0.0.1:7101"
FENCEPOST = ("-m", "fencepost")


def main(running: ExitStack) -> None:
    def start(*arguments: str) -> None:
        process = running.enter_context(subprocess.Popen([sys.executable, *arguments]))
        running.callback(process.terminate)

    if subprocess.call([sys.executable, "manage.py", "migrate"]):
        sys.exit(1)
    definitions = "resources.postgres.toml" if os.environ.get("DATABASE_URL") else "resources.toml"
    start("provider.py")
    start(*FENCEPOST, "worker", "shop.effects:outbox", "--listen", WORKER)
    start(*FENCEPOST, "dev", definitions, "--address", NODE)
    # The shop cannot take orders before the node has created the outbox table.
    if subprocess.call([sys.executable, *FENCEPOST, "wait", "--for", "ready", "--endpoints", CLIENT]):
        sys.exit(1)
    start("manage.py", "runserver", SHOP, "--noreload")
    os.wait()
    sys.exit("A part of the shop has stopped; see its message above.")


if __name__ == "__main__":
    os.chdir(Path(__file__).parent)
    os.environ["DJANGO_SETTINGS_MODULE"] = "shop.settings"
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    with ExitStack() as processes, suppress(KeyboardInterrupt):
        main(processes)
