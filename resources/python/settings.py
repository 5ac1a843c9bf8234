"""Registers the kind ``python``."""

from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from typing import Any

from ...base.settings import DURATION, TEXT, setting
from ...outbox.resource import Guarantee, Resource
from ..common.handlers import TIMEOUT_NS, HandlerSettings
from ..common.registration import Finding
from .adapter import PythonResource
from .handler import PythonEffect, load_handler


@dataclass(frozen=True)
class EffectSettings(PythonEffect):
    handler: str = setting("handler", TEXT, "module:function", default="")
    timeout_ns: int = setting("timeout", DURATION, "how long one call may take", default=0)
    query: str = setting("query", TEXT, "module:function that says whether an operation was applied", default="")


@dataclass(frozen=True, kw_only=True)
class Settings(HandlerSettings):
    kind = PythonResource.kind
    effect_type = EffectSettings
    effects_optional = True

    handler: str = setting("handler", TEXT, "module:function for effects that name none", default="")
    timeout_ns: int = setting("timeout", DURATION, "how long one call may take", default=TIMEOUT_NS)
    claim: str = setting(
        "claim", TEXT, "for fenced: module:function that tells the other side of a new leader's token", default=""
    )
    around: str = setting("around", TEXT, "module:function of a context manager to enter for each call", default="")

    def __post_init__(self) -> None:
        """Give each effect the resource's handler and timeout, unless the effect sets its own.

        If no effect is defined, create a single effect with the name of the handler.
        """
        implied = {self.handler.rpartition(":")[2]: EffectSettings()} if self.handler else {}
        effects = {
            name: EffectSettings(each.handler or self.handler, each.timeout_ns or self.timeout_ns, each.query)
            for name, each in (self.effects or implied).items()
        }
        object.__setattr__(self, "effects", effects)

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
            around=[self.around] if self.around else [],
        )

    def validate(self, table: Mapping[str, Any]) -> Iterator[tuple[str, str]]:
        functions = {"handler": self.handler, "claim": self.claim, "around": self.around}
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
        yield from super().validate(table)

    def check(self, environment: Mapping[str, str]) -> Iterator[Finding]:
        """Import each function. A failure is a warning, because the node may have another PYTHONPATH."""
        functions = [("", "claim", self.claim), ("", "around", self.around)]
        for name, effect in self.effects.items():
            functions += [(f"effects.{name}", "handler", effect.handler), (f"effects.{name}", "query", effect.query)]
        for key, role, function in functions:
            try:
                if function:
                    load_handler(function)
            except ValueError as error:
                yield Finding(key, f"{role} {function!r}: {error}", warning=True, unusable=True)
