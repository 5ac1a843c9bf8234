"""Runs a ``Server`` for a test, or skips the test if its program is not installed."""

import os
import tempfile
from contextlib import ExitStack, contextmanager
from functools import cache
from pathlib import Path

import pytest

from fencepost.base.errors import ConfigurationError
from fencepost.jepsen.rigs.servers import find_program


def missing(program, package):
    """Skip the test, or fail it in CI, where every server must be installed."""
    sentence = f"{program} is not installed; on Debian:  apt-get install --no-install-recommends {package}"
    if os.environ.get("CI") == "true":
        pytest.fail(sentence, pytrace=False)
    pytest.skip(sentence)


def require(*names, package):
    """The path of the first of these programs that is installed."""
    try:
        return find_program(*names, package=package)
    except ConfigurationError:
        missing(names[0], package)


@contextmanager
def shared_folder():
    """A folder that other users can enter, unlike pytest's. In memory if possible, so that syncs are free."""
    memory = "/dev/shm" if os.access("/dev/shm", os.W_OK) else None
    with tempfile.TemporaryDirectory(prefix="fencepost-server-", dir=memory, ignore_cleanup_errors=True) as path:
        Path(path).chmod(0o711)
        yield Path(path)


@contextmanager
def running(server_class, *arguments):
    """A started server in a folder of its own."""
    with shared_folder() as folder, server_class(folder, *arguments) as server:
        yield server


@cache
def shared(server_class, config):
    """One server for the whole run. A session fixture alone would start one for each module that imports it."""
    stack = ExitStack()
    config.add_cleanup(stack.close)
    return stack.enter_context(running(server_class))


@pytest.fixture
def memory_path():
    """Like ``tmp_path``, for tests that sync often and do not depend on the disk."""
    with shared_folder() as folder:
        yield folder
