"""The rows of the table. Each prepares one call, and gives its argument and the answer that it must get."""

import json
from collections.abc import Awaitable, Callable
from datetime import UTC, datetime, timedelta
from typing import Any, NamedTuple

from benchmarks.interfaces.states import GROUP, LEADER, State, fails
from fencepost import Wait

MANY, REDRIVEN, LISTED, PAGE = 10_000, 500, 100_000, 50
"""How many commands or records a feature takes, unless the state is smaller."""

Call = tuple[Any, Any]


class Feature(NamedTuple):
    title: str
    state: str
    method: str
    prepare: Callable[[State], Call | Awaitable[Call]]
    count: int = 0
    """The most that its title stands for. A feature with a count is called once."""
    calls: int = 1000
    """The most calls that are timed after a first one. With 0, that first one is timed."""

    def title_at(self, size: int) -> str:
        return self.title.format(f"{min(self.count, size):,}")


def look_up(state: State) -> Call:
    row = state.random.choice(state.samples)
    return row["id"], "failed" if fails(row) else "succeeded"


def group(state: State, field: str) -> Call:
    name = state.random.choice(state.samples)[field]
    return {field: name}, state.groups[name]


# Each call has a new filter, because the nodes remember where a recent one has found nothing.
def since(state: State) -> Call:
    return {"since": (datetime.now(UTC) - timedelta(days=1)).isoformat()}, GROUP


def error(state: State) -> Call:
    return {"error": state.random.choice(state.errors).lower()}, 1


def prefix(state: State) -> Call:
    return {"prefix": state.random.choice(state.samples)["id"][:12]}, 1


def first(state: State) -> Call:
    return {"limit": min(LISTED, state.size)}, min(LISTED, state.size)


def submit_many(state: State) -> Call:
    rows = [state.command(failing=0.01) for _ in range(min(MANY, state.size))]
    return {"rows": rows, "file": state.file(map(json.dumps, rows))}, sum(not fails(row) for row in rows)


async def cancel(state: State) -> Call:
    count = min(MANY, state.size)
    await state.client.pause("paused")
    await state.submit((state.command() for _ in range(count)), "paused", Wait.COMMITTED)
    return {"resource": "paused", "state": "committed"}, count


async def redrive(state: State) -> Call:
    count, start = min(REDRIVEN, state.size), state.name()
    await state.submit(state.command(1, start) for _ in range(count))
    return {"prefix": start, "state": "failed"}, count


def append(state: State) -> Call:
    state.appended += 1
    return state.record(), state.size + state.appended


def append_many(state: State) -> Call:
    lines = [state.record()["data"] for _ in range(min(MANY, state.size))]
    state.appended += len(lines)
    return {"lines": lines, "file": state.file(lines)}, state.size + state.appended


def follow(state: State, cursor: str | None = None) -> Call:
    return {"last": min(LISTED, state.size), "cursor": cursor}, min(LISTED, state.size)


async def truncate(state: State) -> Call:
    state.truncated += min(MANY, state.size)
    while state.size + state.appended < state.truncated:
        await state.fill_log()
        state.appended += state.size
    return state.truncated + 1, state.truncated + 1


def propose_many(state: State) -> Call:
    return [state.record() for _ in range(min(MANY, state.size))], min(MANY, state.size)


def query(state: State) -> Call:
    row = state.random.choice(state.samples)
    return row["id"], [row["data"]]


def backup(state: State) -> Call:
    return str(state.cluster.folder / "backup"), True


async def restore(state: State) -> Call:
    await state.client.backup(path := backup(state)[0], overwrite=True)
    return {"file": path, "out": state.path()}, True


def transfer(state: State) -> Call:
    return {"plain": str(state.cluster.folder / "plain.db"), "out": state.path()}, True


# The features that only read come first for each state, since they rely on what it was filled with.
FEATURES = {
    "start": Feature("Start of the program", "commands", "start", lambda _: (None, True)),
    "status": Feature("Status", "commands", "status", lambda _: (None, LEADER)),
    "health": Feature("Health or metrics", "commands", "health", lambda _: (None, True)),
    "look-up": Feature("Look up a command", "commands", "look_up", look_up),
    "newest": Feature(
        f"List the newest {PAGE}", "commands", "find", lambda _: ({"newest_first": True, "limit": PAGE}, PAGE)
    ),
    "list": Feature("List {}", "commands", "list_many", first, LISTED),
    "since": Feature("Filter by time", "commands", "find", since, calls=2),
    "lane": Feature("Filter by lane", "commands", "find", lambda state: group(state, "lane"), calls=2),
    "error": Feature("Filter by error", "commands", "find", error, calls=2),
    "prefix": Feature("Filter by prefix", "commands", "find", prefix, calls=2),
    "backup": Feature("Back up the commands", "commands", "backup", backup, calls=0),
    "restore": Feature("Restore the commands", "commands", "restore", restore, calls=0),
    "submit": Feature("Submit one", "commands", "submit", lambda state: (state.command(), "succeeded")),
    "wait": Feature("Submit one, and wait later", "commands", "wait", lambda state: (state.command(), "succeeded")),
    "submit-many": Feature("Submit {}", "commands", "submit_many", submit_many, MANY),
    "cancel": Feature("Cancel {}", "commands", "cancel", cancel, MANY),
    "redrive": Feature("Redrive {}", "commands", "redrive", redrive, REDRIVEN),
    "lock": Feature("Take and release a lock", "commands", "lock", lambda state: (state.name(), True)),
    "tail": Feature(f"Read the newest {PAGE}", "log", "read", lambda _: ({"backwards": True, "limit": PAGE}, PAGE)),
    "stream": Feature("Read a stream", "log", "read", lambda state: group(state, "stream")),
    "read": Feature("Read {} records", "log", "read_many", first, LISTED),
    "follow": Feature("Follow {} records", "log", "follow", follow, LISTED),
    "cursor": Feature("Follow {} with a cursor", "log", "follow_saving", lambda it: follow(it, it.name()), LISTED),
    "log-backup": Feature("Back up the log", "log", "backup", backup, calls=0),
    "log-restore": Feature("Restore the log", "log", "restore", restore, calls=0),
    "append": Feature("Append one", "log", "append", append),
    "append-many": Feature("Append {}", "log", "append_many", append_many, MANY),
    "truncate": Feature("Truncate {}", "log", "truncate", truncate, MANY),
    "query": Feature("Read a machine's row", "store", "query", query),
    "export": Feature("Export a machine", "store", "export", transfer, calls=0),
    "import": Feature("Import a machine", "store", "import_", transfer, calls=0),
    "propose": Feature("Propose one", "store", "propose", lambda state: (state.record(), 1)),
    "propose-many": Feature("Propose {}", "store", "propose_many", propose_many, MANY),
}
