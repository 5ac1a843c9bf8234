"""A mail handler and a command-line runner for tests that act as an operator."""

import shlex

from .support import fencepost

HANDLER = """
def send(context, payload):
    from pathlib import Path
    with open(Path(__file__).parent / "up" / "sent", "a") as sent:
        print(context.operation_id, file=sent)
"""


def shell(folder):
    """Return a function that runs a command line in ``folder`` and checks its exit code."""

    async def run(line, code=0):
        ran = await fencepost(*shlex.split(line.strip().removeprefix("fencepost ")), cwd=folder)
        assert ran.code == code, ran
        return ran

    return run
