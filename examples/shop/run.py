"""Runs the shop and the mock provider until Ctrl-C. Set DATABASE_URL to use PostgreSQL instead of SQLite."""

import os
import signal
import subprocess
import sys
from contextlib import ExitStack, suppress
from pathlib import Path

SHOP = "127.0.0.1:7400"


def main(running: ExitStack) -> None:
    if subprocess.call([sys.executable, "manage.py", "migrate"]):
        sys.exit(1)
    for arguments in (["provider.py"], ["manage.py", "runserver", SHOP, "--noreload"]):
        process = running.enter_context(subprocess.Popen([sys.executable, *arguments]))
        running.callback(process.terminate)
    os.wait()
    sys.exit("A part of the shop has stopped; see its message above.")


if __name__ == "__main__":
    os.chdir(Path(__file__).parent)
    os.environ["DJANGO_SETTINGS_MODULE"] = "shop.settings"
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    with ExitStack() as processes, suppress(KeyboardInterrupt):
        main(processes)
