"""Decides which process of a server runs ``Node.single(...).start()``, and when that node stops.

The node may run in a program's own process, in a server's worker, and in a process that the application has started
for it. Other processes import the application too. A node in a master would pass its locks and open databases on to
each forked worker. One in the parent of a reloader, or in a pool, would run old code for ever.

No server or framework is imported here unless it is already running. docs/decisions/servers.md lists what this package
relies on in each of them.
"""

from ...base.private_parts import require_parts
from . import children, gunicorn, parents, uwsgi
from .children import awaits_its_function, is_orphan
from .frameworks import is_loaded_for_a_tool, load_django_urls, loading_for_a_tool
from .parents import hands_over, is_reloader_parent, offering_to_parent, spare_child
from .start import Start, leave_to_children, log_skipped
from .stopping import outlast_hypercorn, stop_before_exit

__all__ = [
    "Start",
    "awaits_its_function",
    "hands_over",
    "is_orphan",
    "is_reloader_parent",
    "load_django_urls",
    "loading_for_a_tool",
    "offering_to_parent",
    "outlast_hypercorn",
    "spare_child",
    "start_where_served",
    "stop_before_exit",
]

_SEEN_ON_THE_STACK = {
    "gunicorn.arbiter": "pid",
    "gunicorn.app.base": "cfg",
    "uvicorn.main": "config",
    "hypercorn.run": "config",
}
"""The modules whose frames show that this process is a server's parent, and the name that is read in each."""


def start_where_served(start: Start, caller: str | None) -> None:
    """Run ``start`` now, in each worker that this process will fork, or not at all if it serves nothing.

    ``caller`` is the module that calls ``start()``. It is None for a ``with`` block, whose node ends with the block.
    """
    for module, name in _SEEN_ON_THE_STACK.items():
        require_parts(module, name, otherwise="the node could run in the server's parent, and keep its old code")
    if uwsgi.running():
        start = uwsgi.adapted(start)
    if uwsgi.is_master():
        uwsgi.leave_to_workers(start)
    elif gunicorn.is_master():
        gunicorn.leave_to_workers(start)
    elif is_reloader_parent():
        spare_child()
        leave_to_children(start.data_dir, "the reloader")
    elif server := parents.server_that_will_spawn():
        leave_to_children(start.data_dir, server)
    elif is_loaded_for_a_tool():
        log_skipped(start.data_dir, is_tool=True)
    elif caller is not None and children.awaits_its_function():
        # This only repeats an import of the parent, which has its own start. Only a server's worker takes that over.
        children.before_function(lambda: start.run() if children.server() else log_skipped(start.data_dir))
    elif caller is None or children.may_start(caller):
        start.run()
        gunicorn.move_before_fork(start)
    else:
        log_skipped(start.data_dir)
