"""A process that numbers invoices while it holds a scope. It reports what happens as JSON lines."""

import itertools
import json
import signal
import sqlite3
import threading
from contextlib import closing, suppress

from ...base.errors import LeaseLost, StaleLeader
from ...client.sync import SyncClient
from ...sources.guards.drivers import guard

SCOPE = "invoices"
TTL_S = 3
INTERVAL_S = 0.05
# The table deliberately has no unique key, so only fencing keeps an invoice number from being used twice.
SCHEMA = "CREATE TABLE invoices(number INTEGER, worker TEXT, token TEXT)"


def work(name: str, path: str, *endpoints: str) -> None:
    """Number invoices until killed.

    After SIGUSR1, the process suspends itself at the worst moment: between checking its lease and writing.
    """
    pause = threading.Event()
    signal.signal(signal.SIGUSR1, lambda *_: pause.set())

    def report(event: str, detail: str = "") -> None:
        print(json.dumps({"event": event, "number": number, "token": str(leader.token), "detail": detail}), flush=True)

    with SyncClient(endpoints) as client, closing(sqlite3.connect(path, timeout=30)) as database:
        while True:
            with suppress(LeaseLost, StaleLeader), client.lead(SCOPE, ttl_s=TTL_S, holder=name) as leader:
                with database:
                    guard(database, leader.token)
                    (last,) = database.execute("SELECT coalesce(max(number), 0) FROM invoices").fetchone()
                for number in itertools.count(last + 1):
                    leader.ready()
                    if pause.is_set():
                        pause.clear()
                        report("paused")
                        signal.raise_signal(signal.SIGSTOP)
                    try:
                        with database:
                            guard(database, leader.token)
                            database.execute("INSERT INTO invoices VALUES (?, ?, ?)", (number, name, str(leader.token)))
                    except StaleLeader as error:
                        report("refused", f"{error.code}, {error.message}")
                        raise
                    report("written")
                    leader.wait_lost(INTERVAL_S)
