"""The contract tests' subject for a file resource."""

from pathlib import Path
from typing import Any

from fencepost.jepsen.rigs.ledgers import file as file_audit
from fencepost.resources.common.ledger.records import Ledger
from fencepost.resources.file.adapter import FileResource
from fencepost.resources.file.effect import FileEffect

from .adapters import make_adapter


class FileSubject:
    def __init__(self, folder: Path) -> None:
        self.folder = folder
        # The effect appends a line and then writes a file named after the amount. A folder named -1 makes that write
        # fail for the amount -1.
        for name in ("ledger", "mail"):
            (folder / f"seen-{name}" / "-1").mkdir(parents=True)

    def node(
        self,
        name: str = "ledger",
        cluster_id: str = "cluster",
        effects: dict[str, list[list[str]]] | None = None,
        **options: Any,
    ) -> FileResource:
        credit = [["append", f"{name}.lines", "{operation_id}"], ["write", f"seen-{name}/{{cents}}"]]
        given = {"credit": credit} if effects is None else effects
        return make_adapter(
            FileResource,
            name,
            path=self.folder,
            effects={effect: FileEffect(steps) for effect, steps in given.items()},
            cluster_id=cluster_id,
            **options,
        )

    def world(self, name: str = "ledger") -> list[str]:
        path = self.folder / f"{name}.lines"
        return path.read_text().splitlines() if path.exists() else []

    def ledger(self) -> Ledger:
        parts = [file_audit.read_ledger(self.folder, name) for name in ("ledger", "mail")]
        return joined(parts)


def joined(parts: list[Ledger]) -> Ledger:
    return Ledger(
        [row for part in parts for row in part.fences],
        [row for part in parts for row in part.claims],
        [row for part in parts for row in part.operations],
        [row for part in parts for row in part.refusals],
    )
