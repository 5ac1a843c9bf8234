"""Registers the kind ``file``."""

from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path

from ...base.settings import PATH, setting
from ...outbox.resource import Guarantee, Resource
from ..common.shared_settings import BoundedLedgerSettings
from .adapter import FileResource
from .effect import FileEffect, Step


@dataclass(frozen=True, kw_only=True)
class Settings(BoundedLedgerSettings):
    kind = FileResource.kind
    effect_type = FileEffect
    guarantee = Guarantee.FENCED

    path: Path = setting("path", PATH, "the directory, created if missing; all nodes must share it")

    def make(self, cluster_id: str, environment: Mapping[str, str]) -> Resource:
        return FileResource(self, cluster_id)

    def compile(self, name: str, effect: FileEffect) -> list[Step]:
        return [Step(self.name, name, words) for words in effect.steps]
