"""A seeded workload for SQLite, PostgreSQL and an HTTP API."""

import json
import random
from collections.abc import Iterator

from ....outbox.state.codec import Command

FILE, DATABASE, API = "file", "database", "api"
RESOURCES = (FILE, DATABASE, API)
_SHARES = (2, 2, 1)
"""Each resource's share of the commands. The HTTP API gets fewer, because it takes only one command per call."""

EFFECTS = ("credit", "slow")

SLOW = 0.3
"""The share of commands whose effect is slow. It is high enough that a fault nearly always interrupts an effect."""

LANES = 40
"""Lanes per resource. A quarter of the commands have no lane."""

DEFINITIONS = """
[raft]
election_timeout = "500ms"
heartbeat = "50ms"

[storage]
# Small, so that nodes often open new files during faults.
segment = "64KiB"

[snapshots]
# Nodes start from snapshots, but keep the whole log for the final checks.
entries = 5000
retained = 10000000
retained_payload = "0B"

[resources.file]
kind = "sqlite"
path = "file.db"
schema = "CREATE TABLE IF NOT EXISTS entries(operation TEXT, lane TEXT, place INTEGER, payload TEXT)"
[resources.file.effects.credit]
sql = "INSERT INTO entries VALUES (:operation_id, :lane, :log_index, :payload)"
[resources.file.effects.slow]
sql = "INSERT INTO entries VALUES (:operation_id, :lane, :log_index, :payload)"
think = "25ms"

[resources.database]
kind = "postgres"
url = "{database}"
idle_timeout = "1s"
schema = '''CREATE TABLE IF NOT EXISTS entries(
    id bigserial, operation text, lane text, place bigint, payload text)'''
[resources.database.effects.credit]
sql = '''INSERT INTO entries(operation, lane, place, payload)
    VALUES (:operation_id, :lane, :log_index, :payload::text)'''
[resources.database.effects.slow]
sql = '''INSERT INTO entries(operation, lane, place, payload)
    SELECT :operation_id, :lane, :log_index, :payload::text FROM pg_sleep(0.01)'''

[resources.api]
kind = "http"
guarantee = "keyed"
url = "{api}"
answer_timeout = "5s"
[resources.api.effects.credit]
path = "/credit?lane={{lane}}&place={{log_index}}"
query = "/operations/{{operation_id}}"
[resources.api.effects.slow]
path = "/slow?lane={{lane}}&place={{log_index}}"
query = "/operations/{{operation_id}}"
"""


def definitions(*, api: str, database: str) -> str:
    """The resource definitions for every node, as TOML, given the resources' URLs. The tables have no unique key, so an
    effect that is applied twice leaves two rows.
    """
    return DEFINITIONS.format(api=api, database=database)


def commands(seed: int, count: int) -> Iterator[Command]:
    """Generate ``count`` commands. The same seed gives the same commands."""
    chance = random.Random(f"commands {seed}")
    for number in range(count):
        (resource,) = chance.choices(RESOURCES, _SHARES)
        slow = chance.random() < SLOW
        payload = {"cents": chance.randint(1, 1000), "number": number}
        if slow and resource == API:
            payload["pause_ms"] = 20
        lane = f"lane-{chance.randrange(LANES)}" if chance.random() < 0.75 else ""
        yield Command(
            f"{resource}-{number}", resource, "slow" if slow else "credit", lane, json.dumps(payload).encode()
        )
