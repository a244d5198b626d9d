"""Finds out from a function's instructions which values it reads and changes."""

from __future__ import annotations

import dis
import functools
from collections.abc import Collection, Iterator
from types import CodeType
from typing import Any, NamedTuple

from ..identity import digest

COLLECTING = frozenset(("append", "appendleft", "extend", "add", "insert", "update"))
"""Methods that change a container without returning anything of it."""

TAKING = frozenset(
    ("pop", "popleft", "popitem", "remove", "discard", "clear", "setdefault", "sort", "reverse")
)

_ATTRIBUTE_LOADS = ("LOAD_ATTR", "LOAD_METHOD")
_VARIABLE_LOADS = ("LOAD_FAST", "LOAD_DEREF", "LOAD_CLASSDEREF", "LOAD_FROM_DICT_OR_DEREF")
_DUPLICATES = {1: "DUP_TOP", 2: "DUP_TOP_TWO"}
_GLOBAL_LOADS = ("LOAD_GLOBAL", "LOAD_NAME", "LOAD_FROM_DICT_OR_GLOBALS")


Key = str | int | None
"""The name of an attribute or the key of an item. `None` if it is not known."""


class Member(NamedTuple):
    """An attribute or an item."""

    name: Key
    is_item: bool = False
    #: The variable that holds the item's key.
    variable: str = ""


class Use(NamedTuple):
    """A variable, and the members through which the code reaches a value."""

    variable: str
    is_global: bool
    path: tuple[Member, ...] = ()
    is_write: bool = False


class Summary(NamedTuple):
    """Covers a function's nested functions too."""

    uses: tuple[Use, ...]
    #: The attributes that it uses on any object.
    names: frozenset[str]
    #: The modules that it imports when it runs. A relative name begins with a dot.
    imports: tuple[str, ...]
    #: Of its instructions and constants, but not their position in the file.
    digest: str


@functools.lru_cache(maxsize=4096)
def summarize(code: CodeType) -> Summary:
    program = [op for op in dis.get_instructions(code) if op.opname != "EXTENDED_ARG"]
    uses = [use for index in range(len(program)) for use in _uses_at(code, program, index)]
    names, constants = set(code.co_names), list[str]()
    imports = [
        ("." if program[index - 2].argval else "") + op.argval
        for index, op in enumerate(program)
        if op.opname == "IMPORT_NAME"
    ]
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            nested = summarize(constant)
            outer = (
                it for it in nested.uses if it.is_global or it.variable in constant.co_freevars
            )
            uses += (_with_keys_from(constant.co_freevars, it) for it in outer)
            names |= nested.names
            imports += nested.imports
            constants.append(nested.digest)
        else:
            constants.append(_constant(constant))
    assigned = {it.variable for it in uses if it.is_write and not it.path}
    for op in program:
        if "STORE_FAST" in op.opname:
            assigned.update(op.argval if isinstance(op.argval, tuple) else [op.argval])
    fixed = {*code.co_varnames, *code.co_cellvars, *code.co_freevars} - assigned
    uses = [_with_keys_from(fixed, use) for use in uses]
    content = code.co_code + ascii([constants, code.co_names]).encode()
    return Summary(tuple(dict.fromkeys(uses)), frozenset(names), tuple(imports), digest(content))


def _with_keys_from(variables: Collection[str], use: Use) -> Use:
    """Forgets the keys that are in any other variable."""
    path = (it if it.variable in variables else it._replace(variable="") for it in use.path)
    return use._replace(path=tuple(path))


def _constant(value: Any) -> str:
    if isinstance(value, (tuple, frozenset)):
        items = map(_constant, value)
        return ascii(sorted(items) if isinstance(value, frozenset) else tuple(items))
    if isinstance(value, str) and "<locals>" in value:  # The name of a nested function.
        return ""
    return hex(value) if type(value) is int else ascii(value)


def _uses_at(code: CodeType, program: list[dis.Instruction], index: int) -> Iterator[Use]:
    op = program[index]
    if op.opname in ("STORE_DEREF", "DELETE_DEREF", "STORE_GLOBAL", "DELETE_GLOBAL"):
        yield Use(op.argval, op.opname.endswith("GLOBAL"), is_write=True)
        return
    is_global = op.opname in _GLOBAL_LOADS
    if not is_global and not any(load in op.opname for load in _VARIABLE_LOADS):
        return
    # Newer versions of Python load two variables at once, and pass on a cell with `LOAD_FAST`.
    *earlier, name = op.argval if isinstance(op.argval, tuple) else (op.argval,)
    cells = (*code.co_cellvars, *code.co_freevars) if "FAST" in op.opname else ()
    if op.opname.startswith("LOAD"):
        yield from (Use(other, False) for other in earlier if other not in cells)
    if name not in cells:
        yield Use(name, is_global, *_path(program, index + 1))


def _path(program: list[dis.Instruction], index: int) -> tuple[tuple[Member, ...], bool]:
    """Follows the value on top of the stack. Returns its members, and if the last is assigned."""
    path: list[Member] = []
    while True:
        op = program[index]
        if op.opname in _ATTRIBUTE_LOADS:
            path.append(Member(op.argval))
            index += 1
        elif op.opname in ("STORE_ATTR", "DELETE_ATTR"):
            return (*path, Member(op.argval)), True
        elif _copies(op, 1) and program[index + 1].opname == "LOAD_ATTR":  # As in `a.b += 1`.
            return (*path, Member(program[index + 1].argval)), True
        elif (end := _subscript(program, index)) is not None:
            path.append(_item(op) if end == index + 1 else Member(None, True))
            if not _loads_item(program[end]):
                return tuple(path), True
            index = end + 1
        else:
            return tuple(path), False


def _item(key: dis.Instruction) -> Member:
    if key.opname in ("LOAD_CONST", "LOAD_SMALL_INT") and type(key.argval) in (str, int):
        return Member(key.argval, True)
    is_variable = key.opname.startswith(_VARIABLE_LOADS) and type(key.argval) is str
    return Member(None, True, key.argval if is_variable else "")


def _subscript(program: list[dis.Instruction], start: int) -> int | None:
    """Returns the index of the instruction that applies a key to the value, if one follows."""
    depth = 0
    for index in range(start, len(program)):
        op = program[index]
        is_store = op.opname in ("STORE_SUBSCR", "DELETE_SUBSCR")
        is_store |= _copies(op, 2) and _is_augmented(program[index + 1])
        if depth == 1 and (is_store or _loads_item(op)):
            return index
        if op.opcode in dis.hasjrel or op.opcode in dis.hasjabs:
            break
        if (depth := depth + dis.stack_effect(op.opcode, op.arg)) <= 0:
            break
    return None


def _is_augmented(after_copy: dis.Instruction) -> bool:
    """Tells `a[b] += 1` from `a < b < c`, which also copies an operand."""
    return _copies(after_copy, 2) or _loads_item(after_copy)


def _loads_item(op: dis.Instruction) -> bool:
    return op.opname == "BINARY_SUBSCR" or (op.opname, op.argrepr) == ("BINARY_OP", "[]")


def _copies(op: dis.Instruction, count: int) -> bool:
    return (op.opname, op.arg) == ("COPY", count) or op.opname == _DUPLICATES[count]
