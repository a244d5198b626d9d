"""Reads the Python SDK's exports with Griffe, which parses the source without importing it."""

import itertools
import re
from collections.abc import Iterator

import griffe

from .symbols import ROOT, Symbol

#: Public modules without `__all__`. Their exports are the classes and functions that they define.
PLAIN_MODULES = ("amqp", "sync")
#: These types mirror the HTTP API, which documents their fields.
RESPONSES = "standfast.types._responses."
#: Blocking methods derive from the async ones, as in `wait = _method(Operations.wait)`.
BLOCKING = re.compile(r"_(?:method|iterator)\(([\w.]+)\)")
#: The SDK creates these and most errors, so their constructors are not part of the API.
NOT_CONSTRUCTED = re.compile(
    r"Step|Task|Conversation|\w*(Attempt|Callback|Handle|Turn|Run|Call)|CallInfo|Feedback"
)
RAISED_BY_USERS = ("NotSent", "RateLimited")
#: Only a framework calls the methods of these classes.
PLUGINS = ("Durability", "ModelTransport", "AsyncModelTransport")
#: A longer signature gets one line per parameter, so that it needs no scrolling.
SIGNATURE_COLUMNS_MAX = 100


def read() -> list[Symbol]:
    source = ROOT / "shared/sdks/python/src"
    package = griffe.load("standfast", search_paths=[source], allow_inspection=False)
    assert isinstance(package, griffe.Module)
    modules = {"": package} | {
        name: module
        for name, module in sorted(package.modules.items())
        if name[0] != "_" and (module.exports or name in PLAIN_MODULES)
    }
    # `App.run` takes these options, although only their own module has the type.
    symbols = [describe(package["app.WorkerOptions"])]
    symbols[0].module = "app"
    seen: set[str] = set()
    for name, module in modules.items():
        group, others = [], []
        for item in exports(module):
            if item.path in seen or item.path.startswith(RESPONSES):
                others.append(item.name)
            else:
                seen.add(item.path)
                group.append(describe(item))
                group[-1].module = name
        if name:
            also = f"\n\nAlso exports `{', '.join(others)}`." if others else ""
            symbols.append(Symbol("", "module", doc_of(module) + also, module=name))
        symbols += without_async_twins(group)
    return symbols


def exports(module: griffe.Module) -> Iterator[griffe.Object]:
    for name, item in module.members.items():
        if module.exports is None:
            if isinstance(item, (griffe.Class, griffe.Function)) and name[0] != "_":
                yield item
        elif name in module.exports:
            if not isinstance(item, griffe.Alias):
                yield from [] if item.is_module else [item]
            elif item.target_path.startswith("standfast."):
                yield item.final_target


def describe(item: griffe.Object) -> Symbol:
    if isinstance(item, griffe.Class):
        return describe_class(item)
    if isinstance(item, griffe.Function):
        return Symbol(item.name, "function", doc_of(item), signature_of(item))
    assert isinstance(item, griffe.Attribute)
    is_alias = item.name[0].isupper() and not item.name.isupper()
    declaration = f"{item.name} = {item.value}" if is_alias else ""
    return Symbol(item.name, "type", doc_of(item), declaration)


def describe_class(item: griffe.Class) -> Symbol:
    classes = [item, *item.mro()]
    bases = {str(base) for it in classes for base in it.bases}
    is_error = any(base.endswith(("Error", "Exception", "Warning")) for base in bases)
    symbol = Symbol(item.name, "error" if is_error else "type", doc_of(item))
    if symbol.doc.startswith("The asyncio version of"):
        return symbol
    if is_error:
        classes, symbol.bases = [item], list(map(str, item.bases))
    members: dict[str, griffe.Object] = {}
    for owner in classes:
        for name, member in owner.members.items():
            if isinstance(member, griffe.Object):
                members.setdefault(name, member)
    constructor = members.get("__init__")
    is_constructed = item.name in RAISED_BY_USERS or not (
        is_error or NOT_CONSTRUCTED.fullmatch(item.name)
    )
    if is_constructed and isinstance(constructor, griffe.Function):
        symbol.signature = call_form(item.name, constructor, "")
    public = [describe_member(it) for name, it in members.items() if name[0] != "_"]
    symbol.members = [] if item.name in PLUGINS else without_async_twins(public)
    return symbol


def describe_member(item: griffe.Object) -> Symbol:
    if not isinstance(item, griffe.Attribute):
        return describe(item)
    if wrapped := BLOCKING.fullmatch(str(item.value)):
        assert item.parent
        owner, _, name = wrapped[1].rpartition(".")
        operation = (item.module[owner] if owner else item.parent).all_members[name]
        symbol = describe(
            operation.final_target if isinstance(operation, griffe.Alias) else operation
        )
        blocking = symbol.signature.removeprefix("async ").replace(name, item.name, 1)
        symbol.name = item.name
        symbol.signature = re.sub(r"Async\w+\[(\w+)(, None)?\]$", r"Iterator[\1]", blocking)
        return symbol
    return Symbol(item.name, "field", doc_of(item), shortened(str(item.annotation or "")))


def without_async_twins(symbols: list[Symbol]) -> list[Symbol]:
    """Mentions `start_async` under `start`, instead of repeating its entry."""
    by_name = {symbol.name: symbol for symbol in symbols}
    for symbol in symbols:
        if twin := by_name.pop(f"{symbol.name}_async", None):
            symbol.doc += f"\n\nIn async code, use `{twin.name}`."
    return list(by_name.values())


def doc_of(item: griffe.Object) -> str:
    """Returns the docstring, or else the `#:` comment above an attribute."""
    if item.docstring:
        return item.docstring.value
    above = map(str.strip, reversed(item.module.lines[: (item.lineno or 1) - 1]))
    comment = list(itertools.takewhile(lambda line: line.startswith("#:"), above))
    return "\n".join(line[3:] for line in reversed(comment))


def signature_of(function: griffe.Function) -> str:
    """Shows the last overload, which is the most general one."""
    shown = function.overloads[-1] if function.overloads else function
    decorators = "".join(
        f"@{name}\n"
        for name in (str(it.value).removeprefix("contextlib.") for it in function.decorators)
        if name.endswith(("method", "contextmanager"))
    )
    keyword, returns = "async def" if "async" in function.labels else "def", str(shown.returns)
    if pending := re.fullmatch(r"Pending\[(.*)\]", returns):
        keyword, returns = "async def", pending[1]
    suffix = "" if returns[0] == "_" else f" -> {shortened(returns)}"
    return decorators + call_form(f"{keyword} {function.name}", shown, suffix)


def call_form(head: str, function: griffe.Function, suffix: str) -> str:
    stars = {griffe.ParameterKind.var_positional: "*", griffe.ParameterKind.var_keyword: "**"}
    parts: list[str] = []
    for it in function.parameters:
        if it.name in ("self", "cls") or it.kind is None:
            continue
        if it.kind is griffe.ParameterKind.keyword_only and not any(p[0] == "*" for p in parts):
            parts.append("*")
        default = "" if it.default is None or it.kind in stars else f" = {it.default}"
        parts.append(shortened(f"{stars.get(it.kind, '')}{it.name}: {it.annotation}{default}"))
    line = f"{head}({', '.join(parts)}){suffix}"
    if len(line) <= SIGNATURE_COLUMNS_MAX:
        return line
    return "\n".join([f"{head}(", *(f"    {part}," for part in parts), f"){suffix}"])


def shortened(code: str) -> str:
    return re.sub(r"\b(builtins|types)\.", "", code).replace("'", '"')
