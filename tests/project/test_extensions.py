"""The libraries on the hot path use their C extensions.

Each silently falls back to pure Python if its extension is missing, which is ten to a hundred times slower. On CPython
that means a broken installation.
"""

import platform

import google_crc32c
import msgpack
import pytest

pytestmark = pytest.mark.skipif(
    platform.python_implementation() != "CPython", reason="elsewhere the fallbacks are all there is"
)


def test_msgpack_runs_compiled() -> None:
    assert msgpack.Packer.__module__ == "msgpack._cmsgpack"
    assert msgpack.Unpacker.__module__ == "msgpack._cmsgpack"


def test_crc32c_runs_compiled() -> None:
    assert google_crc32c.implementation == "c"


def test_crc32c_is_castagnoli() -> None:
    """Compare with the published check value of CRC-32C. Another polynomial would make logs unreadable."""
    assert google_crc32c.value(b"123456789") == 0xE3069283
