"""Registers the kind ``python``."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from typing import Any

from ...raft.core.options import SECOND
from ...raft.ports import Guarantee, Resource
from ..common.registration import Finding, ResourceSettings
from ..common.settings import BOOL, DURATION, PAUSE, TEXT, choice, count, setting
from .adapter import HORIZON_NS, PythonEffect, PythonResource, load_handler


@dataclass(frozen=True)
class EffectSettings(PythonEffect):
    handler: str = setting("handler", TEXT, "module:function", default="")
    timeout_ns: int = setting("timeout", DURATION, "how long one call may take", default=0)
    query: str = setting("query", TEXT, "module:function that says whether an operation was applied", default="")


@dataclass(frozen=True, kw_only=True)
class Settings(ResourceSettings):
    kind = PythonResource.kind
    effect_type = EffectSettings
    effects_optional = True
    compared = ("horizon_ns",)
    effect_not_compared = ("timeout_ns",)

    guarantee_name: str = setting(
        "guarantee", choice("fenced", "keyed", "naked"), "what the other side enforces: fenced, keyed or naked"
    )
    handler: str = setting("handler", TEXT, "module:function for effects that name none", default="")
    allow_duplicates: bool = setting("allow_duplicates", BOOL, "the opt-in that a naked resource needs", default=False)
    timeout_ns: int = setting("timeout", DURATION, "how long one call may take", default=30 * SECOND)
    horizon_ns: int = setting(
        "horizon",
        PAUSE,
        "for keyed: how long after its first attempt a command may be retried; 0s for no limit",
        default=HORIZON_NS,
    )
    concurrency: int = setting("concurrency", count(1, 10_000), "calls at once", default=16)
    claim: str = setting(
        "claim", TEXT, "for fenced: module:function that tells the other side of a new leader's token", default=""
    )

    def __post_init__(self) -> None:
        """Effects inherit the resource's handler and timeout. Without any, one is named after the handler."""
        implied = {self.handler.rpartition(":")[2]: EffectSettings()} if self.handler else {}
        effects = {
            name: EffectSettings(each.handler or self.handler, each.timeout_ns or self.timeout_ns, each.query)
            for name, each in (self.effects or implied).items()
        }
        object.__setattr__(self, "effects", effects)

    @property
    def guarantee(self) -> Guarantee:
        return Guarantee(self.guarantee_name)

    def make(self, cluster_id: str, environment: Mapping[str, str]) -> Resource:
        return PythonResource(
            self.name,
            self.effects,
            guarantee=self.guarantee,
            cluster_id=cluster_id,
            allow_duplicates=self.allow_duplicates,
            concurrency=self.concurrency,
            horizon_ns=self.horizon_ns,
            claim=self.claim,
        )

    def validate(self, table: Mapping[str, Any]) -> Iterator[tuple[str, str]]:
        functions = {"handler": self.handler, "claim": self.claim}
        for name, effect in self.effects.items():
            if not effect.handler:
                yield f"effects.{name}.handler", "missing: module:function, here or for the whole resource"
            elif effect.handler != self.handler:
                functions[f"effects.{name}.handler"] = effect.handler
            functions[f"effects.{name}.query"] = effect.query
        for key, function in functions.items():
            module, _, attribute = function.partition(":")
            if function and not all(part.isidentifier() for part in f"{module}.{attribute}".split(".")):
                yield key, f'"{function}" is not module:function'
        if not self.effects:
            yield "handler", 'missing: handler = "module:function", or one per effect'
        if self.claim and self.guarantee is not Guarantee.FENCED:
            yield "claim", f"only for fenced resources; this one is {self.guarantee}"
        if self.guarantee is Guarantee.NAKED and not self.allow_duplicates:
            yield (
                "allow_duplicates",
                (
                    "a naked resource checks neither token nor operation id, so a crash can leave an effect done "
                    "twice or not at all; write allow_duplicates = true if that is acceptable"
                ),
            )
        if self.guarantee is not Guarantee.NAKED and self.allow_duplicates:
            yield "allow_duplicates", f"only for naked resources; this one is {self.guarantee}"

    def check(self, environment: Mapping[str, str]) -> Iterator[Finding]:
        """Import each function. A failure is a warning, because the node may have another PYTHONPATH."""
        functions = [("", "claim", self.claim)]
        for name, effect in self.effects.items():
            functions += [(f"effects.{name}", "handler", effect.handler), (f"effects.{name}", "query", effect.query)]
        for key, role, function in functions:
            try:
                if function:
                    load_handler(function)
            except ValueError as error:
                yield Finding(key, f"{role} {function!r}: {error}", warning=True, unusable=True)
