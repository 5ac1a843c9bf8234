"""What a program's type of proposal can express, so that the log admits only what every member decodes without loss.

A *feature* is a kind, a field, or a value of an enum or literal. Its name is a path: ``<'Pay'>.items[].fee``.
Members exchange only hashes of the names, so the spelling of a name and its hash must never change.

Two sorts of hashes stand beside those of the features. A *wildcard* says in which form a member reads a place, for
example as a dict. It counts if one member has it, and exempts what other programs have there in another form. A
*condition*, such as "this place takes only the listed values", counts if all members have it.

Where features cannot tell, a proposal is admitted. So nothing is checked beneath a place that two members read in
different forms, nor is a changed scalar type noticed.
"""

from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from enum import Enum, Flag
from functools import cache
from hashlib import blake2b
from typing import Any

import msgspec
from msgspec import inspect as types

from ...api.proposals.codec import Codec, MsgpackCodec
from ...api.proposals.fields import default_of, items_of_record, keyed_fields, record_of_model
from ...base.type_tree import Record, Table, alternatives, is_array, model_of
from ...base.values import plain

FEATURES_MAX = 1200
"""The most hashes that a program announces. A type that has more is not gated."""

_WILDCARD = 1
"""The bit that is set in the hash of a wildcard, and in no other."""
_TYPED = 0
"""Every list has this, so that programs with nothing else in common still have a gate."""

_READ_BY = {
    "dict": ("record", "kind", "kinds"),
    "record": ("dict", "kind"),
    "kind": ("dict", "record"),  # The tag of a struct that is alone in its place is optional.
    "kinds": ("dict",),
    "list": ("row", "rows"),
    "row": ("list", "rows"),
    "rows": ("list", "row"),
}
"""For each form of a place, the other forms that may decode its values. A row is an array-like record or a tuple."""


def common(members: Iterable[Sequence[int]]) -> tuple[int, ...]:
    """What all members decode, given each one's ``known``. Empty lists are ignored; only they give an empty result."""
    lists = [set(known) for known in members if known]
    if not lists:
        return ()
    wildcards = {each for known in lists for each in known if each & _WILDCARD}
    return tuple(sorted(set.intersection(*lists) | wildcards | {_TYPED}))


class _TooLargeError(Exception):
    pass


@dataclass(frozen=True, slots=True)
class _Feature:
    text: str
    exempt_by: frozenset[int]
    """If one of these wildcards is admitted, the feature is allowed although a member lacks it."""
    only_if: int = _TYPED
    """The feature is checked only if this condition holds for all members."""
    strict_if: int | None = None
    """The condition under which a member that lacks this field fails on it, even if it holds its default."""
    is_kind: bool = False


@dataclass(slots=True)
class _Place:
    """What one position in a proposal can hold, with the names of its features."""

    values: dict[object, str] = field(default_factory=dict)
    records: list[tuple[Record, str | None, dict[object, _Field]]] = field(default_factory=list)
    """Each record, with the name of its kind if it has a tag, and its fields."""
    items: _Place | None = None
    entries: tuple[_Place, _Place] | None = None
    """The keys and the values of a dict."""
    repeats: str | None = None
    """In a recursive type, the condition that the records are those of an outer place, whose fields they share."""


@dataclass(frozen=True, slots=True)
class _Field:
    name: str
    defaults: tuple[object, ...]
    place: _Place


@dataclass(frozen=True, slots=True)
class _Path:
    name: str = ""
    label: str = ""
    """The path within the innermost kind, for messages."""
    kind: str = ""
    exempt_by: frozenset[int] = frozenset()
    outer: tuple[tuple[frozenset[object], str, _Place], ...] = ()
    """The places on the way that hold records, each with their classes and its name."""

    def down(self, name: str, label: str) -> _Path:
        return replace(self, name=self.name + name, label=(self.label + label).removeprefix("."))

    def read_by(self, *forms: str) -> _Path:
        return replace(self, exempt_by=self.exempt_by | {_wildcard(self.name, form) for form in forms})

    def __str__(self) -> str:
        return f"{self.label} of {self.kind}" if self.kind else self.label


class Features:
    """The features of a codec's type."""

    def __init__(self, codec: Codec[Any]) -> None:
        self._codec = codec
        self._features: dict[str, _Feature] = {}
        self._repeats: dict[str, str] = {}
        self._read_model = cache(record_of_model)
        self._hashes = {_TYPED}
        self._root: _Place | None = None
        if isinstance(codec, MsgpackCodec) and not any(map(_is_untyped, self._alternatives(codec.fields.root))):
            with suppress(_TooLargeError, RecursionError):
                self._root = self._learn(codec.fields.root, _Path())
        self.known: tuple[int, ...] = tuple(sorted(self._hashes)) if self._root else ()
        """The sorted 32-bit hashes. Empty for a custom codec, an untyped proposal, and above ``FEATURES_MAX``."""

    def lacking(self, admitted: Sequence[int]) -> frozenset[str]:
        """The names that ``admitted``, a result of :func:`common`, does not allow. Pass them all to :meth:`used`."""
        if not (admitted and self.known):
            return frozenset()
        allowed = {*admitted, _TYPED}
        names = {
            name
            for name, feature in self._features.items()
            if _hash(name) not in allowed and feature.only_if in allowed and allowed.isdisjoint(feature.exempt_by)
        }
        if names:  # These two sorts of names only direct ``used``, which never returns them.
            names |= {f"{name}!" for name in names if self._features[name].strict_if in allowed}
            names |= {name for name in self._repeats if _hash(name) not in allowed}
        return frozenset(names)

    def used(self, data: bytes, among: frozenset[str]) -> list[str]:
        """The features in ``among`` that the encoded proposal uses, the outer ones first.

        A field that holds its default is not used, unless the members that lack it would fail instead of dropping it.
        """
        if not (among and self._root):
            return []
        found: set[str | None] = set()
        pending = [(self._root, _untyped(data))]
        while pending:
            place, value = pending.pop()
            if isinstance(value, str | int):
                found.add(place.values.get(value))
            elif isinstance(value, list) and place.items:
                pending += [(place.items, item) for item in value]
            elif isinstance(value, dict) and place.entries:
                pending += [pair for entry in value.items() for pair in zip(place.entries, entry, strict=True)]
            for record, kind, fields in place.records:
                if (items := items_of_record(record, value)) is None:
                    continue
                found.add(kind)
                # If a member's type does not recur in the same way, the outer place says nothing about this one.
                for key in () if place.repeats in among else fields.keys() & items.keys():
                    inner, item = fields[key], items[key]
                    if inner.name not in among or item not in inner.defaults or f"{inner.name}!" in among:
                        found.add(inner.name)
                        pending.append((inner.place, item))
        return sorted(among.intersection(found))

    def describe(self, name: str) -> str:
        """A feature in the words of a message, such as "the field tip of Pay"."""
        feature = self._features.get(name) or self._features.get(name.removesuffix("!"))
        return feature.text if feature else self._repeats.get(name, name)

    def is_kind(self, name: str) -> bool:
        """Whether this is the tag of a struct, at the top or nested."""
        return name in self._features and self._features[name].is_kind

    def _learn(self, kind: types.Type, path: _Path) -> _Place:
        place, path, options = _Place(), path.read_by("any"), self._alternatives(kind)
        if any(map(_is_untyped, options)):
            self._announce(_wildcard(path.name, "any"))
            return place
        for option in options:
            if isinstance(option, types.CollectionType):
                place.items = self._learn(option.item_type, self._enter(path, "list").down("[]", "[]"))
            elif isinstance(option, Table):
                inner = self._enter(path, "dict")
                keys = self._learn(option.key_type, inner.down("{key}", "[key]"))
                place.entries = keys, self._learn(option.value_type, inner.down("{}", "[]"))
        if records := [option for option in options if isinstance(option, Record)]:
            self._learn_records(place, records, path)
        closed = _hash(f"{path.name}=")
        for value in (value for option in options for value in _values_of(option)):
            text = f"the value {value!r} of {path.label}" if path.label else f"the proposal {value!r}"
            place.values[value] = self._add(f"{path.name}={value!r}", _Feature(text, path.exempt_by, only_if=closed))
        if (records or place.values) and not any(map(_is_open_scalar, options)):
            self._announce(closed)
        return place

    def _learn_records(self, place: _Place, records: list[Record], path: _Path) -> None:
        classes = frozenset[object](record.cls for record in records)
        outer = next((each for each in path.outer if each[0] == classes), None)
        path = replace(path, outer=(*path.outer, (classes, path.name, place)))
        # All records are listed before any is filled, because an inner place may share their fields.
        paths = []
        for record in records:
            inner, name = self._enter(path, _form_of(record, records)), None
            exempt_by, inner = inner.exempt_by, inner.read_by("repeat")
            if (tag := getattr(record, "tag", None)) is not None:
                text = f"the kind {tag} in {path}" if path.label else f"proposals of the kind {tag}"
                name = self._add(f"{path.name}<{tag!r}>", _Feature(text, exempt_by, is_kind=True))
                inner = replace(inner, name=name, label="", kind=str(tag))
            shared = (fields for other, _, fields in outer[2].records if other.cls == record.cls) if outer else iter(())
            place.records.append((record, name, next(shared, {})))
            paths.append(inner)
        if outer:
            place.repeats = f"{path.name}^{outer[1]}"
            self._repeats[place.repeats] = f"the nesting in {path}"
            self._announce(_hash(place.repeats))
            self._announce(_wildcard(path.name, "repeat"))
        else:
            for (record, _, fields), inner in zip(place.records, paths, strict=True):
                fields.update(self._learn_fields(record, inner))

    def _learn_fields(self, record: Record, path: _Path) -> Iterator[tuple[object, _Field]]:
        strict = _hash(f"{path.name}#!" if is_array(record) else f"{path.name}.!")
        if isinstance(record, types.NamedTupleType) or getattr(record, "forbid_unknown_fields", False):
            self._announce(strict)
        for key, each in keyed_fields(record).items():
            inner = path.down(f"#{key}" if is_array(record) else f".{key}", f".{each.name}")
            self._add(inner.name, _Feature(f"the field {inner}", inner.exempt_by, strict_if=strict))
            # Within a Pydantic model a default is written as a JSON value, so both encodings count as the default.
            encoders = () if each.required else (self._codec.encode, lambda value: self._codec.encode(plain(value)))
            defaults = tuple(default_of(each, encode) for encode in encoders)
            yield key, _Field(inner.name, defaults, self._learn(each.type, inner))

    def _alternatives(self, kind: types.Type) -> list[types.Type]:
        """The members of a union, with tuples and Pydantic models as records."""
        options = alternatives(kind)
        for position, option in enumerate(options):
            if isinstance(option, types.TupleType):
                fields = tuple(types.Field(str(at), str(at), item) for at, item in enumerate(option.item_types))
                identity: Any = id(option)
                options[position] = types.NamedTupleType(identity, fields)
            elif model := model_of(option):
                options[position] = self._read_model(model)
        return options

    def _enter(self, path: _Path, form: str) -> _Path:
        self._announce(_wildcard(path.name, form))
        return path.read_by(*_READ_BY[form])

    def _add(self, name: str, feature: _Feature) -> str:
        self._features[name] = feature
        self._announce(_hash(name))
        return name

    def _announce(self, hash_: int) -> None:
        self._hashes.add(hash_)
        if len(self._hashes) > FEATURES_MAX:
            raise _TooLargeError


def _hash(name: str) -> int:
    return int.from_bytes(blake2b(name.encode(errors="backslashreplace"), digest_size=4).digest()) & ~_WILDCARD


def _wildcard(place: str, form: str) -> int:
    return _hash(f"{place}*{form}") | _WILDCARD


def _form_of(record: Record, union: list[Record]) -> str:
    is_tagged = getattr(record, "tag", None) is not None
    if is_array(record):
        return "rows" if is_tagged else "row"
    if not is_tagged:
        return "record"
    return "kinds" if sum(not is_array(each) for each in union) > 1 else "kind"


def _is_untyped(kind: types.Type) -> bool:
    return isinstance(kind, types.AnyType | types.RawType | types.CustomType)


def _values_of(kind: types.Type) -> list[object]:
    """The values of a literal, or of an enum that takes no others."""
    if isinstance(kind, types.LiteralType):
        return [value for value in kind.values if value is not None]
    if isinstance(kind, types.EnumType) and not issubclass(kind.cls, Flag):
        has_fallback = any("_missing_" in vars(each) for each in kind.cls.__mro__ if each is not Enum)
        return [] if has_fallback else [member.value for member in kind.cls]
    return []


def _is_open_scalar(kind: types.Type) -> bool:
    others = Record | types.CollectionType | Table | types.NoneType
    return not (isinstance(kind, others) or _values_of(kind))


def _untyped(data: bytes | msgspec.Raw) -> object:
    """Decode without a type. A dict whose keys are records has no such form, and is left out."""
    with suppress(TypeError, msgspec.DecodeError, RecursionError):
        return msgspec.msgpack.decode(data)
    with suppress(msgspec.DecodeError, RecursionError):
        parts = msgspec.msgpack.decode(data, type=dict[str, msgspec.Raw] | list[msgspec.Raw])
        if isinstance(parts, list):
            return list(map(_untyped, parts))
        return {key: _untyped(part) for key, part in parts.items()}
    return ...
