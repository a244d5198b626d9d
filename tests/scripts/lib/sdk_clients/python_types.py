"""Renders the responses as `TypedDict`s: those of types.toml, and the ones that they contain."""

import keyword
import textwrap

from .document import SCHEMAS, Json, fields_of, name_of, read_table, without_null

TABLE = read_table("types.toml")
#: By Python name, the schemas that a type stands for.
PUBLIC: dict[str, list[str]] = {
    name: [it] if isinstance(it, str) else it for name, it in TABLE["names"].items()
}
NAMES = {schema: name for name, schemas in PUBLIC.items() for schema in schemas}
SCALARS = {"string": "str", "integer": "int", "number": "float", "boolean": "bool"}
DOC_COLUMNS_MAX = 90

HEADER = '''"""The API's responses. The document at `/openapi.json` describes their fields."""

from typing import Any, Literal

from typing_extensions import NotRequired, TypedDict

Json = dict[str, Any]
'''


def render() -> str:
    definitions: dict[str, str] = {}
    for name in PUBLIC:
        _define(name, definitions)
    return "\n".join([HEADER, *definitions.values()])


def _define(name: str, definitions: dict[str, str]) -> None:
    """Adds a type after those that it refers to."""
    if name in definitions:
        return
    schemas = [SCHEMAS[it] for it in PUBLIC.get(name, [name])]
    if "enum" in schemas[0]:
        definitions[name] = f"{name} = Literal{schemas[0]['enum']}"
        return
    variants = [fields_of(it) for it in schemas]
    types = {}
    for key, field in {key: it for fields in variants for key, it in fields.items()}.items():
        is_required = all(key in it and it[key].is_required for it in variants)
        is_present = is_required or key in TABLE["always"].get(name, [])
        annotation = _annotation(field.schema, definitions)
        types[key] = annotation if is_present else f"NotRequired[{annotation}]"
    types |= TABLE["added"].get(name, {})
    description = TABLE["docs"].get(name) or schemas[0]["description"].partition("\n\n")[0]
    doc = docstring(textwrap.fill(description, DOC_COLUMNS_MAX))
    if any(map(keyword.iskeyword, types)):
        entries = ", ".join(f'"{key}": {it}' for key, it in types.items())
        definitions[name] = f'{name} = TypedDict("{name}", {{{entries}}})\n{doc}'
    else:
        body = "\n".join([doc, *(f"{key}: {it}" for key, it in types.items())])
        definitions[name] = f"class {name}(TypedDict):\n{textwrap.indent(body, '    ')}"


def _annotation(schema: Json, definitions: dict[str, str]) -> str:
    schema = without_null(schema)
    if target := name_of(schema):
        if target in PUBLIC and target not in NAMES:
            raise SystemExit(f"{target} would name two types; fix sdk_clients/types.toml")
        _define(name := NAMES.get(target, target), definitions)
        return name
    match schema.get("type"):
        case None:
            return "Any"
        case "array":
            return f"list[{_annotation(schema['items'], definitions)}]"
        case "object":
            return f"dict[str, {_annotation(schema.get('additionalProperties', {}), definitions)}]"
        case kind:
            return SCALARS[kind]


def docstring(text: str) -> str:
    return f'"""{text}\n"""' if "\n" in text else f'"""{text}"""'
