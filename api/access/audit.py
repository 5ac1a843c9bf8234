"""The audit lines: who changed what, and who was denied."""

import asyncio
from collections import Counter, defaultdict
from itertools import batched
from typing import Any

from ...base.logs import get_logger
from ...base.principal import TOKEN_PREFIX, Principal, without_tokens
from ..many import IDS_MAX

_LOG = get_logger("fencepost.audit")

BATCH_S = 0.1
"""Submissions, proposals and denials are collected for this long, so that one audit line covers many of them."""
IDS_PER_LINE = 128
_VALUE_CHARACTERS = 1024
_PARAMETERS = (
    "id", "node", "address", "learner", "target", "resource", "mode", "owner", "scope", "name", "names", "roles",
    "serial", "as", "dry_run", "bounds",
)  # fmt: skip
"""Only these request parameters are logged. Other parameters may hold secrets or payloads."""

Caller = tuple[Principal, str]
"""A principal and the host that it connected from."""


class Audit:
    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._timer: asyncio.TimerHandle | None = None
        self._submitted: defaultdict[Caller, defaultdict[str, list[str]]] = defaultdict(lambda: defaultdict(list))
        self._counted: Counter[tuple[Caller, str, str]] = Counter()

    def called(self, caller: Caller, method: str, parameters: dict[str, Any], outcome: str, reply: Any = None) -> None:
        """A request about many commands gets lines for each outcome in ``reply``, which together name all its ids."""
        shown = {name: _text(parameters[name]) for name in _PARAMETERS if parameters.get(name)}
        ids = parameters.get("ids") if method.endswith("_many") else None
        if not ids or not isinstance(ids, list):
            _line(caller, method, outcome, parameters=shown)
            return
        by_outcome = {outcome: [each["id"] for each in reply["decisions"]] if reply else ids[:IDS_MAX]}
        for each in reply["errors"] if reply else ():
            by_outcome.setdefault(each["code"], []).append(each["id"])
        for ending, named in by_outcome.items():
            for part in batched(map(_text, named), IDS_PER_LINE, strict=False):
                _line(caller, method, ending, parameters=shown, ids=list(part))

    def submissions(self, caller: Caller) -> defaultdict[str, list[str]]:
        """The operation ids, by resource, that the next audit lines will list for ``caller``. Append new ids here."""
        self._flush_later()
        return self._submitted[caller]

    def count(self, caller: Caller, method: str, outcome: str, count: int) -> None:
        self._flush_later()
        # A denial ends a cancellation of many commands at its first step.
        self._counted[caller, method.replace("begin_cancel", "cancel"), outcome] += count

    def _flush_later(self) -> None:
        if self._timer is None:
            self._timer = self._loop.call_later(BATCH_S, self.flush)

    def flush(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        for caller, resources in self._submitted.items():
            for resource, ids in resources.items():
                for start in range(0, len(ids), IDS_PER_LINE):
                    _line(caller, "submit", "allowed", resource=resource, ids=ids[start : start + IDS_PER_LINE])
        for (caller, method, outcome), count in self._counted.items():
            _line(caller, method, outcome, count=count)
        self._submitted.clear()
        self._counted.clear()


def _text(value: object) -> str:
    text = str(value)[:_VALUE_CHARACTERS]
    return without_tokens(text) if TOKEN_PREFIX in text else text


def _line(caller: Caller, method: str, outcome: str, **fields: Any) -> None:
    principal, remote = caller
    method = method.removesuffix("_many")  # Users' alerts match the name of the request about one command.
    if principal.kind == "certificate":
        fields["serial"] = principal.key
    _LOG.info("audit", principal=str(principal), remote=remote, method=method, outcome=outcome, **fields)
