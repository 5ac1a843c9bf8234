"""Describes a payload's type as shapes."""

from typing import Any

from msgspec import inspect as types

from ..base.model_types import ModelFields, Prepared
from ..base.shapes import ANY, Shape
from ..base.type_tree import Record, Table, alternatives, inner_types, is_array, opened


def shapes_of(type_: Any) -> list[Shape]:
    """The first shape is that of the type itself. The list is empty if the type can drop nothing."""
    builder = _Builder()
    builder.number(types.type_info(type_))
    return builder.shapes if any(each.rest is None and not each.options for each in builder.shapes) else []


class _Builder:
    def __init__(self) -> None:
        self.shapes: list[Shape] = []
        self._numbers: dict[int, int] = {}
        """The shapes' numbers by the id of their description."""

    def number(self, kind: types.Type) -> int:
        """The number of a type's shape. It is assigned before its members', since a type may contain itself."""
        if isinstance(kind := opened(kind), Prepared):
            return self.number(kind.type)
        options = [each for each in alternatives(kind) if not isinstance(each, types.NoneType)]
        if len(options) == 1 and options[0] is not kind:  # There is no choice, so no field is needed to make one.
            return self.number(options[0])
        if id(kind) not in self._numbers:
            number = self._numbers[id(kind)] = len(self.shapes)
            self.shapes.append(Shape())
            self.shapes[number] = self._shape(kind)
            if self.shapes[number:] in ([Shape()], [Shape(items=[], rest=ANY)]):
                self.shapes.pop()
                self._numbers[id(kind)] = ANY
        return self._numbers[id(kind)]

    def _shape(self, kind: types.Type) -> Shape:
        if isinstance(kind, Record):
            return self._record_shape(kind)
        if isinstance(kind, Table):
            return Shape(fields={}, rest=self.number(kind.value_type))
        inner = list(map(self.number, inner_types(kind)))
        if isinstance(kind, types.TupleType):
            return Shape(items=inner, rest=ANY)
        if isinstance(kind, types.CollectionType):
            return Shape(items=[], rest=inner[0])
        return Shape(options=[each for each in inner if each != ANY])

    def _record_shape(self, kind: Any) -> Shape:
        tag = {kind.tag_field: [kind.tag]} if getattr(kind, "tag_field", None) else {}
        fields = dict.fromkeys(tag, ANY) | {each.encode_name: self.number(each.type) for each in kind.fields}
        shape = Shape(items=list(fields.values()), tags=tag) if is_array(kind) else Shape(fields=fields, tags=tag)
        if isinstance(kind, ModelFields):  # Pydantic chooses from a union by the fields and their literals.
            shape.rest = None if kind.rest is None else self.number(kind.rest)
            shape.required = [each.name for each in kind.fields if each.required]
            for each in kind.fields:
                if isinstance(each.type, types.LiteralType) and all(map(_is_tag, each.type.values)):
                    shape.tags[each.encode_name] = list(each.type.values)
        return shape


def _is_tag(value: object) -> bool:
    return isinstance(value, str | int | None)
