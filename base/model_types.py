"""Describes a Pydantic model as msgspec describes other types, from the model's core schema."""

from collections.abc import Iterator, Mapping
from functools import cache
from typing import Any

from msgspec import inspect as types

from .foreign import SECRET

Schema = Mapping[str, Any]

_LEAVES: dict[str, types.Type] = {
    "none": types.NoneType(),
    "bool": types.BoolType(),
    "int": types.IntType(),
    "float": types.FloatType(),
    "decimal": types.DecimalType(),
    "date": types.DateType(),
    "datetime": types.DateTimeType(),
    **dict.fromkeys(("str", "uuid", "enum"), types.StrType()),
    **dict.fromkeys(("any", "bytes", "time", "timedelta", "fraction", "complex", "json", "url"), types.AnyType()),
    **dict.fromkeys(("multi-host-url", "missing-sentinel", "ellipsis", "function-plain"), types.AnyType()),
}


class Prepared(types.Type):
    """A type whose input may first pass through a validator, which can change it in any way."""

    type: types.Type


class ModelFields(types.DataclassType):
    """A record inside a model. It has a field for each key that it reads, and ``rest`` if it keeps other keys."""

    rest: types.Type | None = None


@cache
def type_of_model(model: Any) -> types.Type:
    """Raises TypeError for a model that cannot be read back from its JSON, or that has an unknown kind of schema."""
    return _Reader().read(dict(model.__pydantic_core_schema__), {}, is_needed=True)


class _Reader:
    def __init__(self) -> None:
        self._definitions: dict[str, Schema] = {}
        self._references: dict[str, types.Metadata] = {}

    def read(self, schema: Schema, config: Schema, *, is_needed: bool) -> types.Type:
        """``is_needed`` is false beneath a default, a union or a validator, which may do without the JSON value."""
        config = schema.get("config", config)
        _check(schema)

        def inner(part: Schema | None, *, is_needed: bool = is_needed) -> types.Type:
            return self.read(part or {"type": "any"}, config, is_needed=is_needed)

        match name := schema["type"]:
            case "definitions":
                self._definitions |= {each["ref"]: each for each in schema["definitions"]}
                return inner(schema["schema"])
            case "definition-ref":
                if (reference := schema["schema_ref"]) not in self._references:  # A type may contain itself.
                    self._references[reference] = types.Metadata(types.AnyType())
                    self._references[reference].type = inner(self._definitions.get(reference))
                return self._references[reference]
            case "model" | "dataclass" | "function-after" | "custom-error" if not schema.get("custom_init"):
                return inner(schema["schema"])
            case "model" | "function-before" | "function-wrap" | "json-or-python" | "lax-or-strict" | "chain":
                first = schema.get("schema") or schema.get("json_schema") or schema.get("lax_schema")
                return Prepared(inner(first or schema["steps"][0], is_needed=False))
            case "default":
                return inner(schema["schema"], is_needed=False)
            case "nullable":
                return types.UnionType((inner(schema["schema"], is_needed=False), types.NoneType()))
            case "union" | "tagged-union":
                choices = schema["choices"] if name == "union" else schema["choices"].values()
                options = (each[0] if isinstance(each, tuple) else each for each in choices)
                return types.UnionType(tuple(inner(each, is_needed=False) for each in options))
            case "model-fields" | "typed-dict" | "dataclass-args":
                keeps_rest = (schema.get("extra_behavior") or config.get("extra_fields_behavior")) == "allow"
                fields = tuple(self._fields(schema, config, is_needed=is_needed))
                return ModelFields(object, fields, inner(schema.get("extras_schema")) if keeps_rest else None)
            case "named-tuple" | "call":
                listed = schema["fields"] if name == "named-tuple" else schema["arguments_schema"]["arguments_schema"]
                return types.TupleType(tuple(inner(each["schema"]) for each in listed))
            case "tuple":
                items = tuple(map(inner, schema["items_schema"]))
                return types.ListType(items[-1]) if "variadic_item_index" in schema else types.TupleType(items)
            case "list" | "deque" | "set" | "frozenset":
                return types.ListType(inner(schema.get("items_schema")))
            case "dict" | "frozendict" | "ordered-dict" | "counter":
                return types.DictType(inner(schema.get("keys_schema")), inner(schema.get("values_schema")))
            case "literal":
                return types.LiteralType(tuple(getattr(each, "value", each) for each in schema["expected"]))
            case "is-instance" | "is-subclass" | "callable":
                return types.CustomType(schema.get("cls", type)) if is_needed else types.AnyType()
            case _ if name in _LEAVES:
                return _LEAVES[name]
        raise TypeError(f"Pydantic's {name!r} is not supported; for an Iterable, use a list")

    def _fields(self, schema: Schema, config: Schema, *, is_needed: bool) -> Iterator[types.Field]:
        # A computed field appears in payloads but is never read, so it must not count as unknown.
        for each in schema.get("computed_fields", ()):
            yield types.Field("", each.get("alias") or each["property_name"], types.AnyType(), required=False)
        listed = schema["fields"]
        for name, field in listed.items() if isinstance(listed, dict) else ((each["name"], each) for each in listed):
            kind, paths = self.read(field["schema"], config, is_needed=is_needed), _paths(field.get("validation_alias"))
            if [written := field.get("serialization_alias", name)] not in ([name], *paths):
                raise TypeError(f"{config.get('title')}.{name} is written as {written!r}, but not read as that")
            is_required = not paths and field["schema"]["type"] != "default" and field.get("required", True)
            yield types.Field(name, name, kind, is_required)
            for path in paths:
                yield types.Field(name, str(path[0]), kind if len(path) == 1 else types.AnyType(), required=False)


def _check(schema: Schema) -> None:
    if getattr(schema.get("serialization", {}).get("function"), "__name__", "").startswith("_serialize_secret"):
        raise TypeError(SECRET)
    if schema["type"] == "model" and schema["cls"].model_config.get("table"):
        name = schema["cls"].__name__
        raise TypeError(f"{name} is a table, whose fields SQLModel reads without converting them; pass its key")


def _paths(alias: Any) -> list[list[Any]]:
    """Normalise an alias, which is a name, a path or a list of paths, to a list of paths."""
    if not alias:
        return []
    return [[alias]] if isinstance(alias, str) else alias if isinstance(alias[0], list) else [alias]
