"""Serialisation of a state machine's proposals and results."""

from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from datetime import datetime
from functools import cached_property
from typing import Any, Protocol

import msgspec

from ...base.errors import CommandInvalid, ConfigurationError
from ...base.foreign import is_model
from ...base.type_tree import check_type
from ...base.values import make_model, plain
from .fields import Fields

_NATIVE = (bytes, bytearray, memoryview, datetime, msgspec.Raw, msgspec.msgpack.Ext)
"""The types that MessagePack stores as they are, and JSON does not."""


class Codec[T](Protocol):
    """Encodes values as bytes and decodes them.

    The bytes are stored in the log, so later versions must be able to decode them. Equal values should encode to equal
    bytes, because proposals with the same id are compared by their encoding.
    """

    def encode(self, value: T) -> bytes:
        """The bytes that stand for ``value``."""

    def decode(self, data: bytes) -> T:
        """The value that :meth:`encode` turned into ``data``."""


class MsgpackCodec[T]:
    """A msgpack codec for builtins, dataclasses, named tuples, typed dicts, msgspec structs and Pydantic models."""

    def __init__(self, type_: Any = Any) -> None:
        """Decode and validate values as ``type_``. Raises :class:`ConfigurationError` if it is unsupported."""
        # Sort keys, so that insertion order does not change the encoding.
        self._encoder = msgspec.msgpack.Encoder(order="deterministic", enc_hook=_dump_model)
        try:
            self._decoder = msgspec.msgpack.Decoder(type_, dec_hook=make_model)
            check_type(type_, in_models=False)
        except (TypeError, ValueError, RecursionError) as error:
            raise ConfigurationError(
                f"msgpack cannot decode values of {type_}: {error}",
                next_step="for a union, use msgspec.Struct classes with tag=True, or pass a codec",
            ) from error
        self.fields = Fields(type_)

    @cached_property
    def fields_with_models(self) -> Fields:
        return Fields(self._decoder.type, in_models=True)

    def encode(self, value: T) -> bytes:
        try:
            return self._encoder.encode(value)
        except TypeError:
            # The encoder sorts only keys that are strings, but this conversion also sorts numbers, UUIDs and tuples.
            return msgspec.msgpack.encode(
                msgspec.to_builtins(value, order="deterministic", builtin_types=_NATIVE, enc_hook=_dump_model)
            )

    def decode(self, data: bytes) -> T:
        value: T = self._decoder.decode(data)
        return value


def decoder_of[T](codec: Codec[T]) -> Callable[[bytes], T]:
    """``codec.decode``, with one call less where that makes no difference."""
    return codec._decoder.decode if isinstance(codec, MsgpackCodec) and type(codec) is MsgpackCodec else codec.decode


def decode_on_new_stack[T](decode: Callable[[bytes], T], data: bytes) -> T:
    """Python counts a value's nesting and the calls under way against one limit. A new thread has the most room."""
    with ThreadPoolExecutor(1, "fencepost-decoding") as thread:
        return thread.submit(decode, data).result()


def _dump_model(value: object) -> object:
    if not is_model(type(value)):
        raise TypeError(f"Encoding objects of type {type(value).__name__} is unsupported")
    return plain(value)


def checked[T](codec: Codec[T], value: T, what: str) -> bytes:
    """Encode ``value`` and check that it decodes, since an undecodable command in the log stops every node.

    Raises :class:`CommandInvalid`.
    """
    try:
        data = codec.encode(value)
        codec.decode(data)
    except Exception as error:  # A custom codec may raise anything.
        raise _misfit(what, value, error) from error
    return data


def encoded[T](codec: Codec[T], value: T, what: str) -> bytes:
    """Encode ``value`` for a receiver that checks it. Raises :class:`CommandInvalid`."""
    try:
        return codec.encode(value)
    except Exception as error:  # A model's serialiser may raise anything.
        raise _misfit(what, value, error) from error


def _misfit(what: str, value: object, error: Exception) -> CommandInvalid:
    return CommandInvalid(f"{what} {_short(value)} does not fit: {error}", next_step="nothing was sent; correct it")


def fields_of(codec: Codec[Any], *, in_models: bool = False) -> Fields | None:
    """The fields that a codec knows. None for a custom codec, and for a type without records."""
    if not isinstance(codec, MsgpackCodec):
        return None
    fields = codec.fields_with_models if in_models else codec.fields
    return fields if fields.exist else None


def dropped_fields[T](codec: Codec[T], data: bytes, value: T, *, in_models: bool = False) -> set[str]:
    """The fields of ``data`` that were dropped when it was decoded to ``value``."""
    if (fields := fields_of(codec, in_models=in_models)) is None:
        return set()
    with suppress(Exception):  # A record's ``__post_init__`` may have put anything into it.
        if codec.encode(value) == data:  # This is the usual case, and much faster than a search.
            return set()
    return fields.unknown(data)


def _short(value: object) -> str:
    text = repr(value)
    return text if len(text) <= 200 else text[:200] + "…"
