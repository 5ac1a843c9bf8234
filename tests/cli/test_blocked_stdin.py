"""A signal that arrives just before a blocking read does not interrupt it, and must still end the program."""

import subprocess
import sys

from ..processes import start_process
from .running import environment

# interrupt_main() leaves a signal pending without interrupting any system call.
PROGRAM = """
import _thread, signal, sys, threading
from fencepost.cli.input_files import read_payload

signal.signal(signal.SIGINT, lambda *_: sys.exit(130))
threading.Timer(0.2, _thread.interrupt_main).start()
read_payload("-")
"""


def test_a_pending_signal_ends_the_wait_for_input():
    process = start_process([sys.executable, "-P", "-c", PROGRAM], stdin=subprocess.PIPE, env=environment())
    assert process.wait(timeout=20) == 130
