"""The recipes of docs/web-servers.md and docs/production.md, run as printed except for their ports."""

import os
import shlex
import signal
import sqlite3
import subprocess
import sys
from contextlib import ExitStack, closing, contextmanager, suppress
from pathlib import Path

import httpx
import pytest

from fencepost import Node, NotFound, Outbox, SyncClient
from fencepost.server.config.cluster_files import HTTP_PORT_OFFSET, client_address
from fencepost.testing.cluster.local import free_peer_addresses

from ..processes import run_process, started
from ..project.documents import blocks
from ..project.tree import ROOT
from ..waiting import eventually

pytestmark = pytest.mark.slow

PAGES = [ROOT / "docs" / "web-servers.md", ROOT / "docs" / "production.md"]
PAGE = PAGES[0].read_text()
CODE = [each for page in PAGES for each in blocks(page, ROOT) if each.language == "python"]
FILES = {each.file: each.text for each in CODE if each.file}
DJANGO_START, FLASK_START = (each.text for each in CODE if ".start()" in each.text)
RECIPES = [
    tuple(cell.strip(" `") for cell in line.split("|")[1:-1])
    for line in PAGE.split("| Framework | Server | Reload | Stop |")[1].split("\n\n")[0].splitlines()[2:]
]
[COMMONEST] = (each for each in RECIPES if each[0] == "Django" and each[1].startswith("gunicorn"))
"""This recipe runs before each merge, and all the other tests in ``make endure``."""
VARIANTS = [
    ("Django in ready", "python manage.py runserver 8000", "Save a file", "SIGTERM"),
    ("Django", "python manage.py runserver 8000 --noreload", "", "SIGTERM"),
    ("Django", "uvicorn mysite.asgi:application --port 8000", "", "SIGTERM"),
    ("Flask", "granian --interface wsgi app:app --port 8000 --workers 2", "", "SIGTERM"),
    ("Flask", "python app.py 8000", "Save a file", "Ctrl-C"),
    ("Flask", "gunicorn app:app --bind 127.0.0.1:8000 --workers 2 --preload", "", "SIGTERM"),
    ("Flask", "uwsgi -w app:app --http-socket 127.0.0.1:8000 -M -p 2 --threads 2 --lazy-apps", "SIGHUP", "Ctrl-C"),
]
# In these, the parent imports the application before it has a worker. A worker of gunicorn or uWSGI inherits that code.
EARLY = [
    ("Django", "gunicorn mysite.asgi --bind 127.0.0.1:8000 --workers 2 --preload --worker-class asgi", "", "SIGTERM"),
    ("Flask", "gunicorn --config imports.py app:app --bind 127.0.0.1:8000 --workers 2", "SIGHUP", "SIGTERM"),
    ("Flask", "gunicorn -k gevent --preload app:app --bind 127.0.0.1:8000 --workers 2", "", "SIGTERM"),
    ("Django", "gunicorn --config patches.py -k gevent --preload mysite.wsgi --bind 127.0.0.1:8000", "", "SIGTERM"),
    ("Flask", "python run_gunicorn.py 8000", "", "SIGTERM"),
    ("Flask", "uwsgi --shared-import app -w app:app --http-socket 127.0.0.1:8000 -M -p 2 --threads 2", "", "Ctrl-C"),
    ("Flask", "uwsgi --gevent 9 --gevent-monkey-patch -w app:app --http-socket 127.0.0.1:8000 -M -p 2", "", "Ctrl-C"),
    ("Django", "python run_uvicorn.py --reload --port 8000", "Save a file", "Ctrl-C"),
    ("Django", "python run_uvicorn.py --workers 2 --port 8000", "SIGHUP", "SIGTERM"),
    ("Flask", "python run_granian.py 8000", "SIGHUP", "SIGTERM"),
    ("Flask", "hypercorn --reload app:app --bind 127.0.0.1:8000", "Save a file", "Ctrl-C"),
    ("Flask", "hypercorn --config file:imports.py app:app --bind 127.0.0.1:8000 --workers 2", "", "SIGTERM"),
]
AFTER_FORK = "gunicorn --config post_fork.py mysite.asgi --bind 127.0.0.1:8000 -k uvicorn.workers.UvicornWorker"
VARIANTS += [("Django", AFTER_FORK, "", "SIGTERM")]
PROGRAMS = {
    "imports.py": """import sys
sys.path.append(".")
import app
if "gunicorn" in sys.modules:
    post_worker_init = lambda worker: open("own-hook", "w").close()
""",
    "patches.py": "import gevent.monkey\ngevent.monkey.patch_all()\n",
    "post_fork.py": "def post_fork(server, worker):\n    import mysite.asgi\n",
    "run_gunicorn.py": """import sys, gunicorn.app.base
from app import app
class Server(gunicorn.app.base.BaseApplication):
    def load_config(self):
        self.cfg.set("bind", f"127.0.0.1:{sys.argv[1]}")
    def load(self):
        return app
Server().run()
""",
    "run_granian.py": """import sys, granian, app
if __name__ == "__main__":
    granian.Granian("app:app", interface="wsgi", port=int(sys.argv[1])).serve()
""",
    "run_uvicorn.py": """import sys, uvicorn, mysite.asgi
if __name__ == "__main__":
    uvicorn.main(["mysite.asgi:application", *sys.argv[1:]])
""",
}

TASKS = """
from fencepost import Outbox

outbox = Outbox()
outbox.source("app", path="db.sqlite3")
outbox.handlers("mail", guarantee="naked", allow_duplicates=True)
"""
# Django knows this module only through its URLs, and the others import it after the start.
MAIL = """
import os, pathlib, time
from fencepost import EffectContext
from tasks import outbox

pathlib.Path(f"{os.getpid()}.pid").touch()

@outbox.effect(resource="mail", timeout_s=120)
def send(context: EffectContext, payload: dict) -> tuple[str, int]:
    (running := pathlib.Path(context.operation_id)).touch()
    while running.exists():
        time.sleep(0.02)
    time.sleep(1)  # A server that does not wait has ended the process by now.
    return "old code", os.getpid()
"""
FLASK = """import flask, sys
app = flask.Flask(__name__)
{start}
import mail
if __name__ == "__main__":
    app.run(debug=True, port=int(sys.argv[1]))
"""
READY = """import django.apps
class Config(django.apps.AppConfig):
    name = "mysite"
    def ready(self):
        exec({start!r})
"""


def append(name, text):
    with open(name, "a") as file:
        file.write(text)


class Site:
    def __init__(self, addresses):
        self.node, self.web = addresses["node"], addresses["web"]

    def on_free_ports(self, code):
        return code.replace("outbox=outbox", f"outbox=outbox, address={self.node!r}")

    def write(self, framework, tasks=TASKS, mail=MAIL):
        """Only Django's recipe has a migration, so each of the others must create fencepost's tables itself."""
        is_django = framework.startswith("Django")
        if is_django:
            run_process(["django-admin", "startproject", "mysite", "."])
            append("mysite/settings.py", "INSTALLED_APPS += ['fencepost.django', 'mysite']\n")
            append("mysite/urls.py", "import mail\n")
        start = self.on_free_ports(DJANGO_START if is_django else FLASK_START)
        files = {
            "Django": {"mysite/wsgi.py": start, "mysite/asgi.py": start},
            "Django in ready": {"mysite/apps.py": READY.format(start=start)},
            "Flask": {"app.py": FLASK.format(start=start)},
            "FastAPI": {"app.py": FILES["app.py"].replace("127.0.0.1:7061", self.node) + "import mail\n"},
            "None": {"run_node.py": self.on_free_ports(FILES["run_node.py"])},
        }
        for name, text in (files[framework] | PROGRAMS | {"tasks.py": tasks, "mail.py": mail}).items():
            append(name, text)
        if is_django:
            run_process(["python", "manage.py", "migrate", "fencepost"])
        if framework == "Flask":
            run_process(["flask", "routes"])
        assert not Path("data").exists(), "a command that serves nothing has started a node"

    @contextmanager
    def served(self, command):
        words = shlex.split(command.replace("8000", self.web.rpartition(":")[2]))
        # A shell's background job ignores SIGINT, and a child would inherit that. It does not inherit a handler.
        earlier = signal.signal(signal.SIGINT, signal.default_int_handler)
        with started(words, stdin=subprocess.DEVNULL, start_new_session=True) as server:
            signal.signal(signal.SIGINT, earlier)
            yield server

    def is_ready(self):
        return status_of(f"{client_address(self.node, HTTP_PORT_OFFSET)}/readyz") == 200

    def process_with_node(self):
        """The lock file still names a process that has ended, so it counts only while a node answers."""
        eventually(lambda: status_of(self.web) in (200, 404) and self.is_ready(), within_s=90, what="the site")
        note = Path("data/lock").read_text()
        return int(note.split()[1]) if note and self.is_ready() else None

    @contextmanager
    def sending(self, name, parent):
        """Hold a handler outside ``parent`` during the block, and until its node has begun to stop."""
        eventually(lambda: self.process_with_node() not in (None, parent), within_s=90, what="a worker with the node")
        with closing(sqlite3.connect("db.sqlite3", timeout=30)) as database, database:
            insert = "INSERT INTO fencepost_outbox(operation_id, resource, effect) VALUES (?, 'mail', 'send')"
            database.execute(insert, [name])
        eventually(Path(name).exists, within_s=60, what="the handler")
        yield
        eventually(lambda: not self.is_ready(), within_s=60, what="the node's stop")
        Path(name).unlink()

    def results(self, names):
        with Node.single("data", outbox=Outbox(), address=self.node), SyncClient([client_address(self.node)]) as client:
            found = {name: client.get(name) for name in names}
        assert {name: each.state for name, each in found.items()} == dict.fromkeys(names, "succeeded")
        return {name: each.result for name, each in found.items()}


def status_of(address):
    with suppress(httpx.TransportError):
        return httpx.get(f"http://{address}", timeout=60, verify=False, trust_env=False).status_code


def is_alive(pid):
    with suppress(ProcessLookupError):
        return os.kill(pid, 0) is None


@pytest.fixture
def site(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setenv("UWSGI_BINARY_PATH", sys.executable)  # Otherwise a reload of pyuwsgi leaves its environment.
    # uvicorn abandons a reload if a new worker is not ready within five seconds, which a busy machine exceeds.
    monkeypatch.setenv("UVICORN_TIMEOUT_WORKER_HEALTHCHECK", "60")
    monkeypatch.setenv("PATH", str(Path(sys.executable).parent), prepend=os.pathsep)
    with ExitStack() as stack:
        yield Site(free_peer_addresses(["node", "web"], reserved=stack))


ENQUEUE = """import sqlite3, tasks
with sqlite3.connect("db.sqlite3", timeout=30) as database:
    database.execute("CREATE TABLE credits(cents)")
    tasks.credit.enqueue(database, 500, id="january")
"""


@pytest.mark.endure
@pytest.mark.parametrize(
    ("framework", "command"),
    [
        ("Django", "python manage.py runserver 8000"),
        ("Flask", "flask run --debug --port 8000"),
        ("FastAPI", "uvicorn app:app --port 8000 --workers 2"),
        ("None", "python run_node.py"),
    ],
)
def test_each_recipe_runs_the_module_of_the_page_on_a_new_database(site, monkeypatch, framework, command):
    monkeypatch.setenv("DATABASE_URL", f"sqlite:///{Path.cwd()}/db.sqlite3")
    site.write(framework, tasks=FILES["tasks.py"], mail="")
    with site.served(command), SyncClient([client_address(site.node)]) as client:
        eventually(site.is_ready, within_s=90, what="the node")
        run_process(["python", "-c", ENQUEUE])
        eventually(lambda: result_of(client, "january") == "credited 500", within_s=60, what="the result")


def result_of(client, name):
    with suppress(NotFound):
        return client.get(name).result


@pytest.mark.parametrize(
    ("framework", "command", "reload", "stop"),
    [pytest.param(*each, marks=() if each == COMMONEST else pytest.mark.endure) for each in RECIPES + VARIANTS + EARLY],
    ids=lambda cell: cell[:40],
)
def test_reload_and_stop_leave_no_running_handler_in_doubt(site, framework, command, reload, stop):
    site.write(framework)
    preloads = command.startswith("gunicorn --config imports.py")
    reloaded = "old code" if preloads else "the new code"
    expected = {"at-reload": "old code", "at-stop": reloaded} if reload else {"at-stop": "old code"}
    with site.served(command) as server:
        parent = None if command.endswith(("--noreload", "application --port 8000")) else server.pid
        if reload:
            with site.sending("at-reload", parent):
                # Finding the node takes a while, in which a second worker may still import the old code.
                old = {site.process_with_node()} | {int(each.stem) for each in Path().glob("*.pid")} - {server.pid}
                Path("mail.py").write_text(MAIL.replace("old code", "the new code"))
                if reload == "Save a file":  # A reloader misses a change before its first look at the file.
                    eventually(lambda: not site.is_ready() or Path("mail.py").touch(), within_s=60, what="the reload")
                else:
                    server.send_signal(signal.Signals[reload])
            eventually(lambda: not any(map(is_alive, old)), within_s=90, what="the end of the old workers")
        with site.sending("at-stop", parent):
            if stop == "Ctrl-C":
                os.killpg(server.pid, signal.SIGINT)
            else:
                server.send_signal(signal.Signals[stop])
        server.wait(timeout=30)
    for name, (code, process) in site.results(expected).items():
        assert code == expected[name]
        assert process != parent
    assert Path("own-hook").exists() == preloads


@pytest.mark.endure
def test_a_second_sigterm_does_not_cut_off_a_handler_in_a_worker_of_hypercorn(site):
    """Hypercorn's own two signals are so close that they often arrive as one."""
    site.write("Flask")
    with site.served("hypercorn app:app --bind 127.0.0.1:8000") as server:
        with site.sending("held", server.pid):
            os.kill(worker := site.process_with_node(), signal.SIGTERM)
            eventually(lambda: not site.is_ready(), within_s=60, what="the node's stop")
            os.kill(worker, signal.SIGTERM)
        server.wait(timeout=30)
    assert site.results(["held"]) == {"held": ["old code", worker]}


# The worker stays in the hook that starts its node until the master's signal has reached it.
HOLD = """
import pathlib, signal, time, uwsgi
from fencepost.application import web_servers

def hold(*_):
    pathlib.Path("starting").touch()
    while not signal.sigpending():  # Waiting for the signal itself would consume it.
        time.sleep(0.02)

uwsgi.atexit = lambda: uwsgi.worker_id() and pathlib.Path("own-hook").touch()
"""
BEFORE_THE_NODE = "web_servers.load_django_urls = hold"
IN_THE_PATCHES = "import gevent.events; gevent.events.subscribers.append(hold)"
# This thread does not block the signal, so Python raises KeyboardInterrupt in the hook.
BESIDE_A_THREAD = """
import threading
def hold(*_):
    pathlib.Path("starting").touch()
    while True:
        time.sleep(0.02)  # Only the exception ends this loop.
start_node = uwsgi.post_fork_hook
uwsgi.post_fork_hook = lambda: (threading.Thread(target=threading.Event().wait, daemon=True).start(), start_node())
web_servers.load_django_urls = hold
"""


@pytest.mark.endure
@pytest.mark.parametrize(
    ("options", "holding", "stop"),
    [
        ("--threads 2", BEFORE_THE_NODE, signal.SIGINT),
        ("--threads 2", BEFORE_THE_NODE, signal.SIGTERM),
        ("--gevent 9 --gevent-monkey-patch", IN_THE_PATCHES, signal.SIGINT),
        ("--threads 2", BESIDE_A_THREAD, signal.SIGINT),
    ],
    ids=["at once", "gracefully", "gevent", "beside a thread"],
)
def test_a_stop_ends_a_worker_of_uwsgi_that_is_still_starting(site, options, holding, stop):
    site.write("Flask")
    append("mail.py", HOLD + holding)
    hooks = "--hook-master-start 'unix_signal:15 gracefully_kill_them_all' --hook-master-start 'write:master x'"
    with site.served(f"uwsgi -w app:app --http-socket 127.0.0.1:8000 -M {options} {hooks}") as server:
        eventually(lambda: Path("starting").exists() and Path("master").exists(), within_s=90, what="the start")
        server.send_signal(stop)
        assert server.wait(timeout=30) == 0
    assert Path("own-hook").exists()


# Like Flask-Migrate, the application itself adds the group "db", so Flask loads it before it knows the command.
COMMANDS = """
group = flask.cli.AppGroup("db")
group.command("upgrade")(lambda: None)
app.cli.add_command(group)
app.cli.command("own", context_settings={"allow_extra_args": True})(lambda: None)
"""


@pytest.mark.endure
@pytest.mark.parametrize(
    ("words", "starts"),
    [("db upgrade", False), ("--app app --debug db upgrade", False), ("--help", False), ("", False), ("own db", True)],
)
def test_of_the_commands_of_flask_only_the_applications_own_start_a_node(site, words, starts):
    append("tasks.py", TASKS)
    append("mail.py", "")
    append("app.py", FLASK.format(start=site.on_free_ports(FLASK_START)))
    append("app.py", COMMANDS)
    done = run_process(["flask", *words.split()], exits=0 if bool(words) else None)
    assert "Traceback" not in done.stderr
    assert Path("data").exists() == starts
