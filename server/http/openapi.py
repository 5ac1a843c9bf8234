"""Generates the OpenAPI document from the declared routes."""

import inspect
import re
from collections.abc import Sequence
from http import HTTPStatus
from typing import Any

import msgspec

from ...transport.http.messages import JSON, PROBLEM
from ..assembly import VERSION
from .routes import BYTES, LINES, Problem, Route

_ERRORS = (400, 401, 403, 404, 409, 410, 413, 415, 422, 503, 504, 507)
_STRING = {"type": "string"}


def document(routes: Sequence[Route]) -> dict[str, Any]:
    models = [Problem, *(model for each in routes for model in (each.query, each.body, each.returns) if model)]
    schemas = msgspec.json.schema_components(models, ref_template="#/components/schemas/{name}")[1]
    queries = {model: schemas.pop(model.__name__) for model in {each.query for each in routes}}
    paths: dict[str, Any] = {}
    for each in routes:
        paths.setdefault(each.path, {})[each.method.lower()] = _describe(each, queries[each.query])
    return {
        "openapi": "3.1.0",
        "info": {"title": "fencepost", "version": VERSION, "description": "Responses may gain fields."},
        "paths": paths,
        "security": [{"token": []}, {}],
        "components": {
            "schemas": schemas,
            "responses": {"Problem": {"description": "An error.", "content": _content(Problem, PROBLEM)}},
            "securitySchemes": {"token": {"type": "http", "scheme": "bearer"}},
        },
    }


def _describe(route: Route, query: dict[str, Any]) -> dict[str, Any]:
    summary, _, description = (inspect.getdoc(route.handler) or "").partition("\n\n")
    content = _content(route.returns, route.media_type)
    if route.streams:
        content["text/event-stream"] = {"schema": _STRING}
    responses = {str(each): {"description": HTTPStatus(each).phrase, "content": content} for each in route.statuses}
    parameters: list[dict[str, Any]] = []
    for name in re.findall(r"{(\w+)}", route.path):
        parameters.append({"name": name, "in": "path", "required": True, "schema": {**_STRING, "minLength": 1}})
    for name, schema in query["properties"].items():
        # A query string has no null: the parameter is left out instead.
        given = next(each for each in schema.get("anyOf", [schema]) if each.get("type") != "null")
        parameters.append({"name": name, "in": "query", "schema": (_STRING if "enum" in given else {}) | given})
    for name, meaning in (route.headers or {}).items():
        parameters.append({"name": name, "in": "header", "description": meaning, "schema": _STRING})
    described = {
        "operationId": route.handler.__name__,
        "tags": [route.handler.__module__.rpartition(".")[2]],
        "summary": summary,
        "description": description,
        "parameters": parameters,
        "responses": responses | {str(each): {"$ref": "#/components/responses/Problem"} for each in _ERRORS},
    }
    if route.body is not None:
        required = any(field.required for field in msgspec.structs.fields(route.body))
        body = _content(route.body, BYTES if route.media_type == LINES else JSON)
        described["requestBody"] = {"required": required, "content": body}
    return described


def _content(model: type, media_type: str) -> dict[str, Any]:
    if media_type in (JSON, PROBLEM):
        return {media_type: {"schema": {"$ref": f"#/components/schemas/{model.__name__}"}}}
    schema = {**_STRING, "format": "binary", "description": f"One {model.__name__} per line ({LINES})."}
    return {media_type: {"schema": schema}}
