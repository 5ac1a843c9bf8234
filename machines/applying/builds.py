"""A hash that tells whether two nodes may run different programs.

It must be equal on all nodes of one release, so it takes no paths, addresses or data, which may belong to one node. It
also leaves out the modules that the program only imports, because those that are loaded differ between processes.
"""

import inspect
import sys
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from functools import partial
from hashlib import blake2b
from pathlib import Path
from types import CodeType, FunctionType, MethodType
from typing import Any

import msgspec
from msgspec import inspect as types

from ...api.proposals.codec import Codec, MsgpackCodec
from ...api.proposals.fields import record_of_model
from ...base.foreign import is_model
from ...base.type_tree import Record, alternatives, inner_types
from ...storage.shortage import patiently
from ..engine import Engine

_PACKAGE = __name__.partition(".")[0]
_STANDARD = sys.stdlib_module_names


def build_of(machine: object, results: Codec[Any]) -> str:
    """16 hex digits for the machine's code, migrations, version and library, its result type, and Python's version."""
    build = _Build()
    if isinstance(machine, Engine):
        code, library = build.engine(machine), machine._library
    else:
        code, library = build._class(type(machine), "apply", "migrate"), ""
    return _hash_of(code, build.versions(machine, library), build.results(results))


def build_of_function(function: Callable[..., object]) -> str:
    """The same for one function's code and Python's version."""
    build = _Build()
    return _hash_of(build._callable(function), build.versions(None, ""))


def _hash_of(*groups: Iterator[object]) -> str:
    hasher = blake2b(digest_size=8)
    for parts in groups:
        # Inspecting the application's objects may raise. It does so on every node, so the hashes still agree.
        with suppress(Exception):
            for part in parts:
                hasher.update(msgspec.msgpack.encode(part if isinstance(part, bytes) else ascii(part)))
    return hasher.hexdigest()


class _Build:
    def __init__(self) -> None:
        self._seen: dict[int, object] = {}
        """Holds each visited object, so that its ``id`` is not reused."""
        self._records: dict[object, int] = {}

    def engine(self, machine: Engine) -> Iterator[object]:
        if _package_of(type(machine).__module__) != _PACKAGE:
            yield from self._class(type(machine), "apply", "migrate")
        for step in (machine._annotated_apply, *machine._steps):
            yield from [step] if isinstance(step, str) else self._callable(step)
        if machine._on_connect is not None:
            yield from self._callable(machine._on_connect)

    def versions(self, machine: Any, library: str) -> Iterator[object]:
        yield sys.version_info[:2]
        yield _constant(getattr(machine, "machine_version", 1))
        yield _constant(library)

    def results(self, codec: Codec[Any]) -> Iterator[object]:
        if isinstance(codec, MsgpackCodec):
            yield from self._shape(codec.fields.root)

    def _class(self, cls: type, *methods: str) -> Iterator[object]:
        for base in cls.__mro__:
            package = _package_of(base.__module__)
            if base is cls or not (package == _PACKAGE or package in _STANDARD):
                yield base.__qualname__
                yield from self._source(getattr(sys.modules.get(base.__module__), "__dict__", {}))
                for name in methods:
                    if name in vars(base):
                        yield from self._callable(vars(base)[name])

    def _callable(self, target: Any) -> Iterator[object]:
        if not self._is_new(target):
            return
        held: list[object] = []
        if isinstance(target, partial):
            yield from self._callable(target.func)
            held = [*target.args, *(target.keywords[key] for key in sorted(target.keywords))]
        elif isinstance(target, MethodType):
            yield from self._callable(target.__func__)
            yield from self._class(target.__self__ if isinstance(target.__self__, type) else type(target.__self__))
        elif isinstance(target, FunctionType):
            # The standard library's code is left out, because it may change with a patch release of Python.
            if _package_of(target.__globals__.get("__name__")) not in _STANDARD:
                yield _constant(target.__code__)
                yield from [target._library] if hasattr(target, "_library") else []
                yield from self._source(target.__globals__)
            for cell in target.__closure__ or ():
                with suppress(ValueError):  # The cell is empty.
                    held.append(cell.cell_contents)
        elif inspect.isbuiltin(target):
            yield target.__qualname__
        else:
            yield from self._class(type(target), "__call__")
        # A decorator names the function that it wraps, or else has it in its closure.
        if (wrapped := getattr(target, "__wrapped__", None)) is not None:
            yield from self._callable(wrapped)
        for each in held:
            if isinstance(each, FunctionType):
                yield from self._callable(each)

    def _source(self, module: Mapping[str, Any]) -> Iterator[object]:
        """The source of the module with these globals, if it has one and it was not hashed before."""
        path = str(module.get("__file__"))
        if self._is_new(module) and path.endswith(".py") and _package_of(module.get("__name__")) not in _STANDARD:
            # The loader can also read from a zip file.
            read = getattr(module.get("__loader__"), "get_data", lambda path: Path(path).read_bytes())
            with suppress(OSError):
                yield patiently(lambda: read(path)).replace(b"\r\n", b"\n")

    def _shape(self, kind: types.Type) -> Iterator[object]:
        # Sort the union, because its order can depend on which equal annotation Python has cached first.
        for option in sorted(alternatives(kind), key=lambda each: (type(each).__name__, str(getattr(each, "tag", "")))):
            cls = getattr(option, "cls", None)
            if cls in self._records:
                yield self._records[cls]
                continue
            if cls is not None:
                self._records[cls] = len(self._records)
            shape = record_of_model(cls) if is_model(cls) else option
            yield type(shape).__name__, [getattr(shape, name, None) for name in ("tag", "tag_field", "array_like")]
            if isinstance(shape, Record):
                for field in shape.fields:
                    yield field.encode_name
                    yield from self._shape(field.type)
            elif isinstance(shape, types.EnumType):
                yield [_constant(member.value) for member in shape.cls]
            elif isinstance(shape, types.LiteralType):
                yield sorted(map(_constant, shape.values))
            else:
                for inner in inner_types(shape):
                    yield from self._shape(inner)
        yield "end"

    def _is_new(self, target: object) -> bool:
        is_new = id(target) not in self._seen
        self._seen[id(target)] = target
        return is_new


def _package_of(module: object) -> str:
    return str(module).partition(".")[0]


def _constant(value: object) -> str:
    """A text for a constant or a code object, without file names, addresses or the order of a set."""
    if isinstance(value, CodeType):
        return _constant((value.co_qualname, value.co_code, value.co_names, value.co_consts, value.co_exceptiontable))
    if isinstance(value, tuple):
        return f"({','.join(map(_constant, value))})"
    if isinstance(value, frozenset):
        return f"{{{','.join(sorted(map(_constant, value)))}}}"
    return repr(value) if isinstance(value, str | bytes | int | float | complex) else type(value).__name__
