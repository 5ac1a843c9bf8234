"""The contract tests' subjects for resources in database servers."""

from typing import Any

from fencepost.jepsen.rigs.ledgers import postgres as postgres_audit
from fencepost.jepsen.rigs.ledgers import redis as redis_audit
from fencepost.resources.common.ledger.records import Ledger
from fencepost.resources.postgres.adapter import PostgresResource
from fencepost.resources.postgres.effect import PostgresEffect
from fencepost.resources.postgres.tables import Dedupe
from fencepost.resources.redis.adapter import RedisResource
from fencepost.resources.redis.effect import RedisEffect

from ..servers.postgres import PostgresServer, run_aside
from ..servers.redis import RedisServer
from .adapters import make_adapter

POSTGRES_SCHEMA = """CREATE TABLE IF NOT EXISTS entries (
    place bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY, ledger text NOT NULL, operation text NOT NULL,
    cents bigint NOT NULL CHECK (cents >= 0)
)"""
POSTGRES_CREDIT = (
    "INSERT INTO entries (ledger, operation, cents) VALUES ('{name}', :operation_id, :cents) RETURNING place"
)
MS = 1_000_000


class PostgresSubject:
    def __init__(self, server: PostgresServer, dedupe: Dedupe = Dedupe.TABLE) -> None:
        self.server = server
        self.dedupe = dedupe

    def node(
        self,
        name: str = "ledger",
        cluster_id: str = "cluster",
        effects: dict[str, str] | None = None,
        **options: Any,
    ) -> PostgresResource:
        given = {"credit": POSTGRES_CREDIT.format(name=name)} if effects is None else effects
        return make_adapter(
            PostgresResource,
            name,
            url=options.pop("url", self.server.url),
            effects={effect: PostgresEffect(sql) for effect, sql in given.items()},
            cluster_id=cluster_id,
            **{"schema": POSTGRES_SCHEMA, "dedupe": self.dedupe.value, **options},
        )

    def world(self, name: str = "ledger") -> list[str]:
        rows = self.server.query("SELECT operation FROM entries WHERE ledger = $1 ORDER BY place", name)
        return [row["operation"] for row in rows]

    def ledger(self) -> Ledger:
        found: Ledger = run_aside(postgres_audit.read_ledger(self.server.url))
        return found


class RedisSubject:
    def __init__(self, server: RedisServer) -> None:
        self.server = server

    def node(
        self,
        name: str = "ledger",
        cluster_id: str = "cluster",
        effects: dict[str, list[list[str]]] | None = None,
        **options: Any,
    ) -> RedisResource:
        # A negative amount makes SETBIT fail, so the entry that RPUSH added must be rolled back.
        credit = [["RPUSH", f"entries:{name}", "{operation_id}"], ["SETBIT", f"seen:{name}", "{cents}", "1"]]
        given = {"credit": credit} if effects is None else effects
        return make_adapter(
            RedisResource,
            name,
            url=options.pop("url", self.server.url),
            effects={effect: RedisEffect(commands) for effect, commands in given.items()},
            cluster_id=cluster_id,
            **options,
        )

    def world(self, name: str = "ledger") -> list[str]:
        found: list[str] = self.server.call("LRANGE", f"entries:{name}", 0, -1)
        return found

    def ledger(self) -> Ledger:
        parts = [run_aside(redis_audit.read_ledger(self.server.url, name)) for name in ("ledger", "mail")]
        return Ledger(*([row for part in parts for row in part[place]] for place in range(4)))
