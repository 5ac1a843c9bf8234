"""Keeps tests that listen on every interface off the machine's network."""

import os
import re
import shutil
import sys

import pytest

from .processes import run_process

_INSIDE = "TESTS_OWN_NETWORK"
_UNSHARE = ("unshare", "--map-root-user", "--net", "sh", "-c", 'ip link set lo up && exec "$@"', "sh")


def in_own_network(request, *, other_users=False):
    """Return True if this process is in a private network namespace.

    Otherwise, rerun the calling test in such a namespace (or skip it if that is impossible) and return False. With
    ``other_users`` the test can become another user, which only the real root may.
    """
    if os.environ.get(_INSIDE) == str(os.getppid()):
        return True
    unshare = [each for each in _UNSHARE if not (other_users and each == "--map-root-user")]
    if not shutil.which("unshare") or run_process([*unshare, "true"], exits=None).returncode:
        pytest.skip("cannot create a network namespace")
    # With the default folder, pytest would delete the files of earlier runs at its end, racing with others that do so.
    folder = request.getfixturevalue("tmp_path_factory").mktemp("net")
    options = ["-p", "no:cacheprovider", f"--basetemp={folder}", "-m", "", "-rsfE"]
    ran = run_process(
        [*unshare, sys.executable, "-m", "pytest", *options, request.node.nodeid],
        cwd=request.config.rootpath,
        env={**os.environ, _INSIDE: str(os.getpid())},
    )
    if skipped := re.search(r"^SKIPPED .*", ran.stdout, re.MULTILINE):
        pytest.skip(skipped[0])  # A skip also exits with 0, and must not count as a pass.
    return False
