"""Hypothesis strategies for JSON as users write it, and a JSON parser that shares no code with fencepost's."""

import json
from decimal import Decimal

from hypothesis import strategies as st

integers = st.integers() | st.integers(-(10**40), 10**40) | st.sampled_from([2**53 + 1, 2**63, 2**64, -(2**63) - 1])
strings = st.text(max_size=12) | st.sampled_from(
    ['a"b\\c', "a&b=c/../?#%20", "{x}", "\r\n", "\u2028", "支払い😀", "1.0"]
)
number_texts = st.one_of(
    integers.map(str),
    st.floats(allow_nan=False, allow_infinity=False).map(repr),
    st.builds("{}.{}{}".format, integers, st.text("0123456789", min_size=1, max_size=25), st.sampled_from(["", "E-7"])),
    st.sampled_from(["98765432109876543.21", "1.000000000000000001", "1.10", "1e3", "1e-400"]),
)


def _objects(members, keys):
    pairs = st.dictionaries(keys, members, max_size=4)
    return pairs.map(lambda found: "{" + ", ".join(f"{json.dumps(k)}: {v}" for k, v in found.items()) + "}")


def json_texts(strings=strings):
    """A strategy for the text of any valid JSON value, on one line."""
    quoted = st.builds(json.dumps, strings, ensure_ascii=st.booleans())
    return st.recursive(
        number_texts | quoted | st.sampled_from(["null", "true", "false"]),
        lambda inner: st.lists(inner, max_size=4).map(lambda items: f"[{', '.join(items)}]") | _objects(inner, strings),
        max_leaves=8,
    )


def exact(text):
    """Parse JSON without rounding numbers. Tests compare ``exact(sent) == exact(arrived)``."""
    return json.loads(text, parse_float=Decimal)
