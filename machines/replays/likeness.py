"""Decides whether two results of one entry say the same.

Different bytes are not enough. A release may add a field or reword a rejection, and each process has its own addresses
and its own order of a set.
"""

import re
from collections import Counter
from typing import Any

import msgspec

from ...api.proposals.codec import Codec, MsgpackCodec
from ...api.proposals.envelope import ApplyResult, Status, decode_result

_ADDRESS = re.compile(r"(?<= at )0x[0-9a-fA-F]+")
_SEPARATORS = re.compile(r"[\s,;|(){}\[\]]+")


def change_between(first: bytes, again: bytes, codec: Codec[Any]) -> str:
    """How an entry's encoded outcome has changed, as the end of a sentence about it. Empty if it has not."""
    if not first or not again:  # A migration has no outcome, so there is nothing to compare.
        return ""
    old, new = decode_result(first), decode_result(again)
    # This is no change of logic. The entry was skipped or refused by a decision that is logged elsewhere.
    if new.status in (Status.INVALID, Status.ABANDONED):
        return ""
    if _fate(old) != _fate(new):
        return f"was {_fate(old)}, and is now {_fate(new)}"
    # An empty result is unknown. It was too large to record, or comes from a machine's files, which did not keep it.
    if old.replayed or not old.result or not new.result or old.result == new.result:
        return ""
    return "" if _say_the_same(old.result, new.result, codec) else "has another result"


def _fate(outcome: ApplyResult) -> str:
    if outcome.replayed or outcome.status in (Status.REUSED, Status.EXPIRED):
        return "taken for a repeat"
    if outcome.status in (Status.APPLIED, Status.RESULT_LOST):
        return "applied"
    return "rejected" if outcome.status == Status.REJECTED else "skipped"


def _say_the_same(old: bytes, new: bytes, codec: Codec[Any]) -> bool:
    try:
        value = codec.decode(new)
        # Compare the plain values, because the new result type might refuse the old result or add defaults to it.
        if isinstance(codec, MsgpackCodec):
            one, other = msgspec.msgpack.decode(old), msgspec.msgpack.decode(new)
        else:
            one, other = (msgspec.to_builtins(each, enc_hook=vars) for each in (codec.decode(old), value))
        is_record = isinstance(value, msgspec.Struct) or hasattr(value, "_fields")
        if is_record and isinstance(one, list | tuple) and isinstance(other, list | tuple):
            return all(map(_alike, one, other))  # Ignore extra items, which are fields that a release has added.
        return _alike(one, other)
    except Exception:  # A custom codec may raise anything. What cannot be read is not known to differ.
        return True


def _alike(one: Any, other: Any) -> bool:
    if isinstance(one, dict) and isinstance(other, dict):
        fewer, more = sorted((one, other), key=len)
        return bool(fewer or not more) and all(key in more and _alike(fewer[key], more[key]) for key in fewer)
    if isinstance(one, list | tuple) and isinstance(other, list | tuple):
        return len(one) == len(other) and (all(map(_alike, one, other)) or _alike_in_any_order(one, list(other)))
    if isinstance(one, str) and isinstance(other, str):
        return _words(one) == _words(other)
    return bool(one == other) or repr(one) == repr(other)  # NaN does not equal itself.


def _alike_in_any_order(items: Any, left: list[Any]) -> bool:
    for item in items:
        if (at := next((at for at, each in enumerate(left) if _alike(item, each)), None)) is None:
            return False
        del left[at]
    return True


def _words(text: str) -> Counter[str]:
    return Counter(_SEPARATORS.split(_ADDRESS.sub("", text)))
