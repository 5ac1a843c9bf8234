"""The contract tests' subject for an S3 resource."""

import json
from typing import Any

from fencepost.jepsen.rigs.ledgers import s3 as s3_audit
from fencepost.resources.common.ledger.records import Ledger
from fencepost.resources.s3.adapter import S3Resource
from fencepost.resources.s3.effect import S3Effect
from fencepost.resources.s3.object import S3Place
from fencepost.resources.s3.signature import Credentials

from ..servers.postgres import run_aside
from ..servers.s3 import S3Server
from .adapters import make_adapter
from .file_subjects import joined

KEYS = {"access_key": "key", "secret_key": "secret"}


class S3Subject:
    def __init__(self, server: S3Server) -> None:
        self.server = server

    def place(self, name: str) -> S3Place:
        return S3Place("bucket", f"fencepost/{name}.json", "us-east-1", self.server.endpoint)

    def node(
        self,
        name: str = "ledger",
        cluster_id: str = "cluster",
        effects: dict[str, list[list[str]]] | None = None,
        **options: Any,
    ) -> S3Resource:
        # A negative amount fails a later step of the effect, so the entry that was appended first must be rolled back.
        credit = [
            ["append", "entries", "{operation_id}"],
            ["set", "last", "{cents}"],
            ["at-least", "last", "0"],
            ["add", "sum", "{cents}"],
        ]
        given = {"credit": credit} if effects is None else effects
        return make_adapter(
            S3Resource,
            name,
            effects={effect: S3Effect(steps) for effect, steps in given.items()},
            bucket="bucket",
            cluster_id=cluster_id,
            **KEYS,
            **{"endpoint": self.server.endpoint, **options},
        )

    def values(self, name: str = "ledger") -> dict[str, Any]:
        status, body = self.server.call("GET", f"/bucket/fencepost/{name}.json")
        found: dict[str, Any] = json.loads(body)["values"] if status == 200 else {}
        return found

    def world(self, name: str = "ledger") -> list[str]:
        entries: list[str] = self.values(name).get("entries", [])
        return entries

    def ledger(self) -> Ledger:
        return joined(
            [
                run_aside(s3_audit.read_ledger(self.place(name), Credentials(*KEYS.values()), name))
                for name in ("ledger", "mail")
            ]
        )
