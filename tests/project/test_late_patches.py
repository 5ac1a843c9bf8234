"""No module keeps what gevent replaces, because gunicorn's workers patch after the master has imported the package."""

import sys

import pytest

from ..processes import run_process
from .imports import module_name
from .tree import ROOT, module_files

pytestmark = pytest.mark.slow

PROGRAMS_OF_THEIR_OWN = ("cli", "jepsen", "testing")
# No greenlet waits for these events, and none is suspended while its value is in this local.
HARMLESS = {
    "fencepost.base.forks._FORKING",
    "fencepost.base.forks._RESET_SIGNALS",
    "fencepost.application.web_servers.frameworks._OWN_TOOL_LOADS",
}

SEARCH = """
import importlib, inspect, sys, threading

modules = [importlib.import_module(name) for name in sys.argv[1:]]
locks = type(threading.Lock()), type(threading.RLock()), threading.Condition, threading.Semaphore
from gevent import monkey
monkey.patch_all()
replaced = [*locks, *(each for saved in monkey.saved.values() for each in saved.values() if callable(each))]
replaced = {id(each) for each in replaced}

def search(name, value, module):
    if replaced & {id(value), id(type(value))}:
        print(name)
    elif inspect.isfunction(value) and value.__module__ == module:
        for default in (*(value.__defaults__ or ()), *(value.__kwdefaults__ or {}).values()):
            search(name, default, None)
    elif inspect.isclass(value) and value.__module__ == module:
        for member in (*value.__bases__, *vars(value).values()):
            search(name, member, module if inspect.isfunction(member) else None)

for module in modules:
    for name, value in vars(module).items():
        search(f"{module.__name__}.{name}", value, module.__name__)
"""


def test_no_global_base_class_or_default_argument_is_one_that_gevent_replaces():
    names = [f"fencepost.{module_name(path, ROOT)}" for path in module_files()]
    names = [name for name in names if name.split(".")[1] not in PROGRAMS_OF_THEIR_OWN]
    done = run_process([sys.executable, "-c", SEARCH, *names])
    assert set(done.stdout.split()) == HARMLESS
