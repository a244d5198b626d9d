"""Renders the methods of `AsyncClient`, and their blocking versions for `Client`."""

import keyword
import textwrap

from . import methods
from .document import Field, Json, name_of, resolved
from .methods import Method
from .python_types import NAMES, SCALARS, docstring

HEADER = '''"""The operations that only pass their arguments to a route."""

from __future__ import annotations

from collections.abc import AsyncIterator, Mapping, Sequence
from typing import Any, cast

from .. import types
from .delegating import binds_at_call
from .plans import idempotency_key
from .requests import Requests, _delete, _get, _post
from .wrappers import Blocking, _iterator, _method

@binds_at_call
class Routes(Requests):'''

#: Stands for the `Idempotency-Key` header.
KEY = "key"


def render() -> str:
    all = methods.read("python")
    blocking = [
        f"    {it.name} = {'_iterator' if it.items else '_method'}(Routes.{it.name})" for it in all
    ]
    definitions = [textwrap.indent(_definition(it), "    ") for it in all]
    return "\n".join([HEADER, *definitions, "class BlockingRoutes(Blocking):", *blocking])


def _definition(method: Method) -> str:
    parameters = _parameters(method)
    signature = ", ".join(["self", *(f"{it}: str" for it in method.path), *parameters.values()])
    fields = _fields(method)
    arguments = ", ".join([method.segments, *(f"{it}={it}" for it in parameters if it in fields)])
    returned, body = _body(method, arguments)
    head = f"{'def' if method.items else 'async def'} {method.name}({signature}) -> {returned}:"
    return "\n".join([head, textwrap.indent("\n".join([docstring(method.doc), *body]), "    ")])


def _fields(method: Method) -> dict[str, Field]:
    return {_identifier(name): it for name, it in method.operation.fields.items()}


def _identifier(name: str) -> str:
    return f"{name}_" if keyword.iskeyword(name) else name


def _parameters(method: Method) -> dict[str, str]:
    """Returns the declarations by name. Fields that the table does not list are keywords."""
    fields = _fields(method)
    if method.operation.takes_key:
        fields[KEY] = Field({"type": "string"}, is_required=False)
    listed = method.parameters or [name for name, it in fields.items() if it.is_required]
    given = dict(map(methods.split, listed))
    omitted = set(map(_identifier, method.omitted))
    others = [it for it in fields if it not in given and it not in omitted]
    declarations = {}
    # `split` returns no name for the `*` that precedes keywords.
    for name in [*given, *([""] if others else []), *others]:
        declarations[name] = f"{name}{given.get(name) or _declared(fields[name])}" if name else "*"
    return declarations


def _declared(field: Field) -> str:
    annotation = _argument_type(field.schema)
    if field.is_required:
        return f": {annotation}"
    return ": Any = None" if annotation == "Any" else f": {annotation} | None = None"


def _argument_type(schema: Json) -> str:
    schema = resolved(schema)
    if schema.get("type") == "array":
        return f"Sequence[{_argument_type(schema['items'])}]"
    if "properties" in schema or schema.get("additionalProperties"):
        return "Mapping[str, Any]"
    return SCALARS.get(schema.get("type", ""), "Any")


def _body(method: Method, arguments: str) -> tuple[str, list[str]]:
    """Returns the return type and the statements."""
    operation = method.operation
    if method.items:
        item = _result_type(method.selected["items"])
        return f"AsyncIterator[{item}]", [f'return self._items("{method.items}", {arguments})']
    if method.field:
        returned = _result_type(method.selected)
    else:
        returned = _result_type({"$ref": operation.response}) if operation.response else "bytes"
    if method.is_total:
        return returned, [f"return cast({returned}, await self._total({arguments}))"]
    changes = [
        *([f"call.key = idempotency_key({KEY})"] if operation.takes_key else []),
        *([] if method.is_idempotent else ["call.idempotent = False"]),
        *([] if operation.response else ["call.raw = True"]),
    ]
    if method.field:
        result = f'cast({returned}, (await self._send(types.Json, call))["{method.field}"])'
    else:
        result = f"await self._send({returned}, call)"
    call = f"call = _{operation.verb.lower()}({arguments})"
    return returned, [call, *changes, f"return {result}"]


def _result_type(schema: Json) -> str:
    if name := name_of(schema):
        if name not in NAMES:
            raise SystemExit(f"a method returns {name}; give it a name in sdk_clients/types.toml")
        return f"types.{NAMES[name]}"
    is_list = schema["type"] == "array"
    return f"list[{_result_type(schema['items'])}]" if is_list else SCALARS[schema["type"]]
