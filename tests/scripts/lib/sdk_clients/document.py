"""Reads the OpenAPI document from its snapshot, so that no server is needed."""

import json
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import tomllib

Json = dict[str, Any]

HERE = Path(__file__).resolve().parent
ROOT = HERE.parents[3]
SNAPSHOT = ROOT / (
    "services/api/src/tests/snapshots/standfast_api__tests__strange__the_document_is_as_it_was.snap"
)

DOCUMENT: Json = json.loads(SNAPSHOT.read_text("utf-8").split("---\n", 2)[2])
SCHEMAS: dict[str, Json] = DOCUMENT["components"]["schemas"]


@dataclass(frozen=True)
class Field:
    schema: Json
    is_required: bool


@dataclass(frozen=True)
class Operation:
    verb: str
    #: The path below `/v1`, with placeholders such as `{id}`.
    segments: list[str]
    #: The fields of the body, or the query parameters of a GET request.
    fields: dict[str, Field]
    #: The names of the schemas. A response without one is binary.
    request: str | None
    response: str | None
    takes_key: bool


def read_table(name: str) -> Json:
    return tomllib.loads((HERE / name).read_text("utf-8"))


def operation(id: str) -> Operation:
    for path, by_verb in DOCUMENT["paths"].items():
        for verb, found in by_verb.items():
            if found["operationId"] == id:
                return _describe(verb.upper(), path, found)
    raise SystemExit(f"the API has no operation {id}; fix sdk_clients/methods.toml")


def _describe(verb: str, path: str, found: Json) -> Operation:
    parameters = found.get("parameters", [])
    request = _json_schema_name(found.get("requestBody", {}))
    success = min(status for status in found["responses"] if status.startswith("2"))
    query = {
        it["name"]: Field(it["schema"], it.get("required", False))
        for it in parameters
        if it["in"] == "query"
    }
    if query and verb != "GET":
        raise SystemExit(f"{verb} {path} has query parameters; write its method by hand")
    return Operation(
        verb,
        path.removeprefix("/v1/").split("/"),
        fields_of(SCHEMAS[request]) if request else query,
        request,
        _json_schema_name(found["responses"][success]),
        any(it["name"] == "Idempotency-Key" for it in parameters),
    )


def _json_schema_name(message: Json) -> str | None:
    content = message.get("content", {}).get("application/json")
    return name_of(content["schema"]) if content else None


def name_of(schema: Json) -> str | None:
    """Returns the name of the schema that this one refers to."""
    return without_null(schema).get("$ref", "").rpartition("/")[2] or None


def without_null(schema: Json) -> Json:
    """The server and the SDKs omit an absent value, and never send `null` for it."""
    if "oneOf" in schema:
        (other,) = (it for it in schema["oneOf"] if it.get("type") != "null")
        return dict(other)
    if isinstance(schema.get("type"), list):
        (kind,) = (it for it in schema["type"] if it != "null")
        return {**schema, "type": kind}
    return schema


def resolved(schema: Json) -> Json:
    name = name_of(schema)
    return SCHEMAS[name] if name else without_null(schema)


def fields_of(schema: Json) -> dict[str, Field]:
    required = schema.get("required", [])
    fields: dict[str, Field] = {}
    for part in schema.get("allOf", []):
        fields |= fields_of(resolved(part))
    own = schema.get("properties", {})
    return fields | {name: Field(it, name in required) for name, it in own.items()}
