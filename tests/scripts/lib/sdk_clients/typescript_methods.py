"""Renders the methods of the TypeScript `Client`."""

import re
import textwrap

from . import methods
from .document import Field, Json, name_of, without_null
from .methods import Method

HEADER = """// The client's methods that only pass their arguments to a route.

import { randomUUID } from "node:crypto";
import type { ScheduleDefinition, TriggerDefinition } from "../flow.js";
import type { LeaseTerms } from "../plan.js";
import type { Schemas } from "../types.js";
import type { Connection, Filter } from "./connection.js";

export abstract class Routes {
  /** @internal */
  abstract get connection(): Connection;"""

SCALARS = {"string": "string", "integer": "number", "number": "number", "boolean": "boolean"}
#: The columns that are left in an indented comment of one line.
DOC_COLUMNS_MAX = 91


def render() -> str:
    return "\n\n".join([HEADER, *map(_definition, methods.read("typescript")), "}"])


def _camel_case(name: str) -> str:
    return re.sub(r"_(\w)", lambda it: it[1].upper(), name)


def _comment(doc: str) -> str:
    """Also converts the names of the methods that the text mentions."""
    for other in methods.read("typescript"):
        doc = doc.replace(f"`{other.name}`", f"`{_camel_case(other.name)}`")
    if "\n" not in doc and len(doc) <= DOC_COLUMNS_MAX:
        return f"/** {doc} */"
    paragraphs = (textwrap.fill(it, DOC_COLUMNS_MAX) for it in doc.split("\n\n"))
    lines = "\n\n".join(paragraphs).splitlines()
    return "\n".join(["/**", *(f" * {it}".rstrip() for it in lines), " */"])


def _definition(method: Method) -> str:
    parameters, value = _parameters(method)
    if method.operation.takes_key:
        parameters.append("key = `ts-${randomUUID()}`")
    signature = ", ".join([*(f"{it}: string" for it in method.path), *parameters])
    returned, body = _body(method, value)
    # A generator takes its connection at the call. Other methods report errors by their promise.
    head = f"{'' if method.items else 'async '}{_camel_case(method.name)}({signature}): {returned}"
    return "\n".join([_comment(method.doc), f"{head} {{", *body, "}"])


def _parameters(method: Method) -> tuple[list[str], str]:
    """Returns the declarations, and the expression for the body or query."""
    operation = method.operation
    default = ["...request"] if operation.request and operation.fields else []
    given = dict(map(methods.split, method.parameters or default))
    named = [it for it in given if not it.startswith("...")]
    declarations = [f"{it}{given[it] or _declared(operation.fields[it])}" for it in named]
    rest = next((it for it in given if it not in named), None)
    if not rest:
        return declarations, f"{{ {', '.join(named)} }}"
    kind = f'Schemas["{operation.request}"]'
    if named:
        kind = f"Omit<{kind}, {' | '.join(map(repr, named))}>"
    is_required = any(it.is_required for name, it in operation.fields.items() if name not in named)
    declared = given[rest] or f": {kind}{'' if is_required else ' = {}'}"
    value = f"{{ {', '.join([rest, *named])} }}" if named else rest[3:]
    return [*declarations, f"{rest[3:]}{declared}"], value


def _declared(field: Field) -> str:
    return f"{'' if field.is_required else '?'}: {_type(field.schema)}"


def _type(schema: Json) -> str:
    schema = without_null(schema)
    if name := name_of(schema):
        return f'Schemas["{name}"]'
    return f"{_type(schema['items'])}[]" if schema["type"] == "array" else SCALARS[schema["type"]]


def _body(method: Method, value: str) -> tuple[str, list[str]]:
    """Returns the return type and the statements."""
    operation, path = method.operation, f"[{method.segments}]"
    response, has_fields = f'Schemas["{operation.response}"]', bool(value.strip("{ }"))
    if method.items:
        query = f", {value}" if has_fields else ""
        statement = f'return this.connection.items("{method.items}", {path}{query});'
        return f"AsyncGenerator<{_type(method.selected['items'])}>", [statement]
    if method.is_total:
        statement = f"return this.connection.total({path}, {value});"
        return f'Promise<Omit<{response}, "next_cursor">>', [statement]
    parts = [f'method: "{operation.verb}"', "path"]
    if operation.verb in ("POST", "PUT"):
        parts.append(f"body: {value}")
    elif has_fields:
        parts.append("query" if value == "query" else f"query: {value}")
    parts += ["key"] if operation.takes_key else []
    parts += [] if method.is_idempotent else ["idempotent: false"]
    start, call = f"const path = {path};", f"{{ {', '.join(parts)} }}"
    if not method.field:
        return f"Promise<{response}>", [start, f"return this.connection.send({call});"]
    page = f"const response: {response} = await this.connection.send({call});"
    return f"Promise<{_type(method.selected)}>", [start, page, f"return response.{method.field};"]
