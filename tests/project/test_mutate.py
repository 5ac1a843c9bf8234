"""``make mutate``, on a small project with the same layout as this one."""

import os
import sys

import pytest

from ..processes import run_process
from .tree import ROOT

MODULE = """\
def is_large(amount: int | None) -> bool | None:
    return amount > LIMIT


def unused(amount):
    return -amount


def is_small(amount):
    return not is_large(amount)


LIMIT = len("abc")
"""
TEST = """\
from fencepost.shop.prices import is_large, is_small

def test_large():
    assert is_small(9) is {}
"""


@pytest.mark.endure
def test_survivors_of_the_changed_module_are_listed_once_the_tests_pass(tmp_path):
    def run(*command):
        environment = {**os.environ, "PYTHONPATH": str(ROOT), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
        return run_process(command, cwd=tmp_path, env=environment, exits=None)

    for folder in ("src/fencepost", "shop", "tests/shop"):
        (tmp_path / folder).mkdir(parents=True)
    (tmp_path / "src/fencepost/__init__.py").touch()
    (tmp_path / "src/fencepost/shop").symlink_to("../../shop")
    (tmp_path / "shop/unchanged.py").write_text("A = 1\n")
    run("git", "init", "-b", "main")
    run("git", "add", ".")
    run("git", "-c", "user.name=a", "-c", "user.email=a@example.com", "commit", "--no-gpg-sign", "-m", "Start")
    module, test = tmp_path / "shop/prices.py", tmp_path / "tests/shop/test_prices.py"
    module.write_text(MODULE)
    written_ns = module.stat().st_mtime_ns

    test.write_text(TEST.format(True))
    done = run(sys.executable, "-m", "tests.project.mutate")
    assert (done.returncode, done.stdout) == (2, "")
    assert "do not pass without a fault" in done.stderr

    test.write_text(TEST.format(False))
    done = run(sys.executable, "-m", "tests.project.mutate")
    assert done.stdout.splitlines() == [
        "shop/prices.py:2: survived",
        "    - return amount > LIMIT",
        "    + return amount >= LIMIT",
        "shop/prices.py:6: not reached",
        "    - return -amount",
        "    + return amount",
        "shop/prices.py: 3 faults, 3 tried, 2 survived, 0 timed out",
    ], done.stderr
    assert done.returncode == 1
    assert module.stat().st_mtime_ns == written_ns
