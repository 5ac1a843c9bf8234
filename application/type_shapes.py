"""Describes a payload's type as shapes, from what msgspec and Pydantic know about it."""

from collections.abc import Callable, Iterable, Mapping
from typing import Any

from msgspec import inspect as types

from ..base.foreign import is_model
from ..base.shapes import ANY, Shape

_RECORDS = (types.StructType, types.DataclassType, types.TypedDictType)


def shapes_of(type_: Any) -> list[Shape]:
    """The first shape is that of the type itself. The list is empty if the type can drop nothing."""
    builder = _Builder()
    builder.of_type(types.type_info(type_))
    return builder.shapes if any(each.rest is None and not each.options for each in builder.shapes) else []


class _Builder:
    def __init__(self) -> None:
        self.shapes: list[Shape] = []
        self._numbers: dict[int, tuple[int, object]] = {}
        """The shapes' numbers by the id of their description, which is kept so that its id is not reused."""
        self._definitions: dict[str, Any] = {}

    def _numbered(self, description: object, make: Callable[[], Shape | None]) -> int:
        """The number of a description's shape. It is assigned before its members', since a type may contain itself."""
        if id(description) not in self._numbers:
            number = len(self.shapes)
            self._numbers[id(description)] = number, description
            self.shapes.append(Shape())
            self.shapes[number] = make() or Shape()
            if self.shapes[number:] in ([Shape()], [Shape(items=[], rest=ANY)]):
                self.shapes.pop()
                self._numbers[id(description)] = ANY, description
        return self._numbers[id(description)][0]

    def of_type(self, info: types.Type) -> int:
        if isinstance(info, types.Metadata):
            return self.of_type(info.type)
        if isinstance(info, types.CustomType) and is_model(info.cls):
            return self._of_schema(dict(info.cls.__pydantic_core_schema__), {})  # type: ignore[attr-defined]  # A pydantic model.
        return self._numbered(info, lambda: self._type_shape(info))

    def _type_shape(self, info: types.Type) -> Shape | None:
        if isinstance(info, (*_RECORDS, types.NamedTupleType)):
            return self._record_shape(info)
        if isinstance(info, types.UnionType):
            return _union(map(self.of_type, info.types))
        if isinstance(info, types.TupleType):
            return Shape(items=list(map(self.of_type, info.item_types)), rest=ANY)
        if hasattr(info, "value_type"):
            return Shape(fields={}, rest=self.of_type(info.value_type))
        return Shape(items=[], rest=self.of_type(info.item_type)) if hasattr(info, "item_type") else None

    def _record_shape(self, info: Any) -> Shape:
        tag = {info.tag_field: [info.tag]} if getattr(info, "tag_field", None) else {}
        fields = dict.fromkeys(tag, ANY) | {each.encode_name: self.of_type(each.type) for each in info.fields}
        if isinstance(info, types.NamedTupleType) or getattr(info, "array_like", False):
            return Shape(items=list(fields.values()), tags=tag)
        return Shape(fields=fields, tags=tag)

    # -- Pydantic's core schemas --------------------------------------------------------------------

    def _of_schema(self, schema: Mapping[str, Any] | None, config: Mapping[str, Any]) -> int:
        if schema is None:
            return ANY
        self._definitions |= {each["ref"]: each for each in schema.get("definitions", ())}
        if schema["type"] == "definition-ref":
            return self._of_schema(self._definitions.get(schema["schema_ref"]), config)
        config = schema.get("config", config)
        for wrapped in ("schema", "json_schema", "lax_schema", "arguments_schema"):
            if isinstance(schema.get(wrapped), dict) and schema["type"] != "json":
                return self._of_schema(schema[wrapped], config)
        return self._numbered(schema, lambda: self._schema_shape(schema, config))

    def _schema_shape(self, schema: Mapping[str, Any], config: Mapping[str, Any]) -> Shape | None:
        def number(inner: Mapping[str, Any] | None) -> int:
            return self._of_schema(inner, config)

        match schema["type"]:
            case "model-fields" | "typed-dict" | "dataclass-args":
                return self._fields_shape(schema, config)
            case "union":
                return _union(number(each[0] if isinstance(each, tuple) else each) for each in schema["choices"])
            case "tagged-union":
                return _union(map(number, schema["choices"].values()))
            case "chain":
                return _union([number(schema["steps"][0])])
            case "arguments" | "named-tuple":
                members = schema.get("arguments_schema") or schema.get("fields", ())
                return Shape(items=[number(each["schema"]) for each in members], rest=ANY)
            case "tuple":
                items = list(map(number, schema["items_schema"]))
                return Shape(items=items, rest=items[-1] if "variadic_item_index" in schema else ANY)
        if "values_schema" in schema:
            return Shape(fields={}, rest=number(schema["values_schema"]))
        return Shape(items=[], rest=number(schema["items_schema"])) if "items_schema" in schema else None

    def _fields_shape(self, schema: Mapping[str, Any], config: Mapping[str, Any]) -> Shape:
        listed = schema["fields"]
        # A computed field appears in payloads but is never read, so it must not count as unknown.
        known = {each.get("alias") or each["property_name"]: ANY for each in schema.get("computed_fields", ())}
        shape = Shape(fields=known)
        for name, field in listed.items() if isinstance(listed, dict) else ((each["name"], each) for each in listed):
            inner, paths = field["schema"], _paths(field.get("validation_alias"))
            known[name] = self._of_schema(inner, config)
            known |= {str(path[0]): known[name] if len(path) == 1 else ANY for path in paths}
            if inner["type"] == "default":
                inner = inner["schema"]
            elif not paths and field.get("required", True):
                shape.required.append(name)
            if inner["type"] == "literal":
                allowed = [getattr(each, "value", each) for each in inner["expected"]]
                if all(isinstance(each, str | int | None) for each in allowed):
                    shape.tags |= dict.fromkeys([name, *(str(path[0]) for path in paths if len(path) == 1)], allowed)
        if (schema.get("extra_behavior") or config.get("extra_fields_behavior")) == "allow":
            shape.rest = self._of_schema(schema.get("extras_schema"), config)
        return shape


def _union(numbers: Iterable[int]) -> Shape:
    return Shape(options=[each for each in numbers if each != ANY])


def _paths(alias: Any) -> list[list[Any]]:
    """Normalise an alias, which is a name, a path or a list of paths, to a list of paths."""
    if not alias:
        return []
    return [[alias]] if isinstance(alias, str) else alias if isinstance(alias[0], list) else [alias]
