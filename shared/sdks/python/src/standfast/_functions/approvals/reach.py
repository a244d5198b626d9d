"""Follows a closure into the application's functions, and lists the values that they use."""

from __future__ import annotations

import builtins
import contextlib
import functools
import logging
import os
import sys
from collections import defaultdict, deque
from collections.abc import Callable, Collection, Container, Iterator
from enum import EnumMeta
from types import BuiltinMethodType, FunctionType, MethodType, ModuleType
from typing import Any, NamedTuple

from ...middleware import INJECTED
from ...types import Json
from .bytecode import COLLECTING, TAKING, Key, Member, Use, summarize
from .objects import (
    MISSING,
    Application,
    class_attribute,
    fields,
    innermost,
    instance_attributes,
    model_defaults,
    module_of,
    wrapped,
)

FURTHER_FUNCTIONS = "further functions"

FUNCTIONS_MAX = 200
"""How many functions are followed. The approver is told if there are more."""

CONTAINERS = (list, set, dict, deque, bytearray)
_CONSTRUCTORS = ("__new__", "__init__", "__post_init__")
_METHODS = (
    *(FunctionType, staticmethod, classmethod, property),
    *(functools.cached_property, functools.partialmethod),
)
_IMPLICIT = ("__call__", "__enter__", "__exit__", "__aenter__", "__aexit__", "__getitem__")


class Read(NamedTuple):
    """A value, and how the code reaches it."""

    name: str
    value: Any
    #: The cell, module, object or dictionary that holds the value, and its name there.
    holder: Any = None
    member: Key = None
    #: Whether it outlives the task, so that other tasks may change it.
    is_shared: bool = False
    is_global: bool = False
    #: The function that reads it.
    function: str = ""
    #: True for a class that stands for any of its instances.
    is_placeholder: bool = False

    def at(self, member: Member, value: Any) -> Read:
        key = member.variable or repr(member.name)
        name = f"{self.name}[{key}]" if member.is_item else f"{self.name}.{member.name}"
        return self.part(name, value)._replace(holder=self.value, member=member.name)

    def part(self, name: str, value: Any) -> Read:
        return Read(name, value, None, None, self.is_shared, self.is_global, self.function)


class Visit(NamedTuple):
    function: Read
    args: tuple[Read, ...]
    keywords: dict[str, Read]


class Writes:
    """What the code changes itself."""

    def __init__(self) -> None:
        #: The members that it assigns, by the ID of their holder. `None` stands for any.
        self._members: dict[int, set[Key]] = {}
        #: The members that it assigns in parameters, which may be any object.
        self.anywhere: set[Key] = set()

    def __bool__(self) -> bool:
        return bool(self._members or self.anywhere)

    def add(self, holder: Any, member: Key) -> None:
        self._members.setdefault(id(holder), set()).add(member)

    def assigns(self, holder: Any, member: Key) -> bool:
        if holder is None or not self:
            return False
        own = self._members.get(id(holder), set()) | self._members.get(id(type(holder)), set())
        return member in own or None in own or (member is not None and member in self.anywhere)

    def changes(self, value: Any) -> bool:
        """Whether it changes any member of a value."""
        is_list = issubclass(type(value), (list, set, deque))
        return id(value) in self._members or (is_list and None in self.anywhere)


class Reach:
    """`task` is the function that makes the call. What that captures outlives the task.

    `worker` has the IDs of further such objects, and of cells that count as globals. A value that
    `is_opaque` is not described as a whole.
    """

    def __init__(
        self,
        function: Any,
        supplied: Collection[str],
        task: Any,
        *,
        with_code: bool,
        worker: Container[int] = (),
        is_opaque: Callable[[Any], bool] = lambda _: False,
    ) -> None:
        self._worker, self.is_opaque = worker, is_opaque
        self._root = innermost(function)
        # A closure can be a library's function, which must not be followed.
        is_named = with_code and task and "<" not in getattr(self._root, "__qualname__", "")
        self.application = Application(task, None if is_named else function)
        self._supplied, self._with_code = supplied, with_code
        self.writes = Writes()
        self._shared: set[int] = set()
        self._modules: set[object] = set()
        if type(task := innermost(task)) is FunctionType:
            self._share_module(module_of(task))
            for cell in task.__closure__ or ():
                with contextlib.suppress(ValueError):
                    self._shared |= {id(cell), id(cell.cell_contents)}
        self._begin(function)
        if self.writes:  # What the code assigns must not be followed, as it depends on the past.
            self._begin(function)

    def _begin(self, function: Any) -> None:
        self.reads: dict[tuple[str, int], Read] = {}
        #: The digests of the application's functions, and the names of other callables.
        self.code: list[str] = []
        self._pending: deque[Visit] = deque()
        #: Also keeps the objects alive whose IDs are the keys.
        self._visited: dict[tuple[Any, ...], Visit] = {}
        #: The classes whose instances are used as a whole, and the attributes that any code uses.
        self._classes: dict[type, None] = {}
        self._names: set[str] = set(_IMPLICIT)
        if function is not None:
            self._call(Read("self", function))
            self.explore()

    def is_shared(self, value: Any) -> bool:
        """Whether a mutable object is a variable of a module, or is captured by the task."""
        if self.application.has(type(value).__module__):
            self._share_module(type(value).__module__)
        return id(value) in self._shared or id(value) in self._worker

    def note_instance(self, kind: type) -> None:
        """Follows the methods of a class that the code may call."""
        if self._with_code:
            self._classes[kind] = None

    def follow(self, read: Read) -> bool:
        """Follows a value if it is code. Returns false if it is data."""
        value, kind = read.value, type(read.value)
        if issubclass(kind, type):
            self.code.append(value.__qualname__)
            if self._with_code and self.application.has(value.__module__):
                self._classes[value] = None
                for name in _CONSTRUCTORS:
                    self._call_all(value, name, _placeholder(value))
                for name, default in model_defaults(value).items():
                    self._add(read.part(f"{value.__name__}() default {name}", default))
        elif issubclass(kind, (FunctionType, MethodType, BuiltinMethodType, functools.partial)):
            self._call(read)
        elif kind is not ModuleType and callable(value) and wrapped(value) is not None:
            self._call(read)
        else:
            return False
        return True

    def explore(self) -> bool:
        """Visits the functions that were found. Returns whether there were any."""
        has_work = False
        while True:
            while self._pending:
                has_work = True
                self._visit(self._pending.popleft())
            for kind in list(self._classes):
                for name in sorted(self._names.intersection(_own_names(kind, self.application))):
                    self._call_all(kind, name, _placeholder(kind))
            if not self._pending:
                return has_work

    def _share_module(self, name: object) -> None:
        if name not in self._modules:
            self._modules.add(name)
            module = sys.modules.get(str(name))
            self._shared.update(map(id, list(instance_attributes(module).values())))

    def _call(
        self, read: Read, args: tuple[Read, ...] = (), keywords: dict[str, Read] | None = None
    ) -> None:
        """Queues the function that a callable runs, with the arguments that it supplies."""
        value, kind, keywords = read.value, type(read.value), keywords or {}
        if issubclass(kind, functools.partial):
            own = (read.part(f"args[{index}]", it) for index, it in enumerate(value.args))
            named = {name: read.part(name, it) for name, it in value.keywords.items()}
            self._call(read.part(read.name, value.func), (*own, *args), named | keywords)
        elif kind is MethodType:
            instance = read.part(read.name, value.__self__)
            self._call(read.part(read.name, value.__func__), (instance, *args), keywords)
        elif kind is FunctionType and (self._with_code or wrapped(value) is None):
            self._queue(Visit(read, args, keywords))
        elif not issubclass(kind, type) and (inner := wrapped(value)) is not None:
            self._call(read.part(read.name, inner), args, keywords)
        elif self.application.has(kind.__module__) and not issubclass(kind, type):
            self._call_all(kind, "__call__", read, args, keywords)
        else:
            for argument in (*args, *keywords.values()):
                self._add(argument)
            if kind is not BuiltinMethodType:
                self._add(read)
            elif value.__self__ is None or type(value.__self__) is ModuleType:
                self.code.append(value.__qualname__)
            else:
                self._use(read.part(read.name, value.__self__), (Member(value.__name__),), False)

    def _call_all(
        self,
        kind: type,
        name: str,
        instance: Read,
        args: tuple[Read, ...] = (),
        keywords: dict[str, Read] | None = None,
    ) -> None:
        """Follows a method or property, with the ones that it overrides."""
        for base in kind.__mro__:
            if name not in vars(base) or not self.application.has(base.__module__):
                continue
            member, given = vars(base)[name], (instance, *args)
            if type(member) in (staticmethod, classmethod):
                given = args if type(member) is staticmethod else (_placeholder(kind), *args)
                member = member.__func__
            elif type(member) is property:
                member = member.fget
            elif type(member) in (functools.cached_property, functools.partialmethod):
                member = member.func
            if type(member) is FunctionType or wrapped(member) is not None:
                self._call(Read(name, member, is_shared=True, is_global=True), given, keywords)

    def _queue(self, visit: Visit) -> None:
        given = (*visit.args, *visit.keywords.values())
        key = (id(visit.function.value), *visit.keywords, *(id(it.value) for it in given))
        if key in self._visited:
            return
        if len(self._visited) < FUNCTIONS_MAX:
            self._visited[key] = visit
            self._pending.append(visit)
        else:
            self._add(Read(FURTHER_FUNCTIONS, MISSING))

    def _visit(self, visit: Visit) -> None:
        function: FunctionType = visit.function.value
        summary, is_own = summarize(function.__code__), self.application.has(module_of(function))
        if (inner := wrapped(function)) is not None:
            self._call(visit.function.part(visit.function.name, inner), visit.args, visit.keywords)
            visit = Visit(visit.function, (), {})
        if not is_own:
            self.code.append(f"{module_of(function)}.{function.__code__.co_name}")
            for argument in (*visit.args, *visit.keywords.values()):
                self._add(argument)
            if inner is None and not visit.function.is_shared:
                for variable in self._captured(visit.function).values():
                    self._add(variable)
            return
        self._names |= summary.names
        variables = self._parameters(visit)
        # The constructor of a dataclass has no variables of interest besides its defaults.
        is_generated = (function.__name__, function.__code__.co_filename) == (
            "__init__",
            "<string>",
        )
        if self._with_code and not is_generated:
            self.code.append(summary.digest)
            variables |= self._captured(visit.function)
            for module in summary.imports:
                if module.startswith(".") or self.application.has(module):
                    self._add(Read(f"import {module}", MISSING))
        for use in summary.uses:
            if not (use.is_global and (is_generated or not self._with_code)):
                self._use_variable(function, variables, use)
        if visit.args and "super" in summary.names:
            instance = visit.args[0]
            kind = instance.value if instance.is_placeholder else type(instance.value)
            for name in sorted(summary.names):
                self._call_all(kind, name, instance)
        if "locals" in summary.names:
            for variable in variables.values():
                self._add(variable)

    def _use_variable(self, function: FunctionType, variables: dict[str, Read], use: Use) -> None:
        name, scope = use.variable, function.__globals__
        if use.is_global:
            if name not in scope and name in vars(builtins):
                return
            root = Read(name, scope.get(name, MISSING), scope, name, True, True)
        elif name in variables:
            root = variables[name]
        else:
            return self._use_unknown(function, use)
        if root.is_placeholder and function.__name__ in _CONSTRUCTORS and use.is_write:
            return
        path = list(use.path)
        for index, member in enumerate(path):
            key = variables.get(member.variable)
            is_known = key and not self.writes.assigns(key.holder, key.member)
            if key and is_known and not use.is_write and type(key.value) in (str, int):
                path[index] = member._replace(name=key.value)
        self._use(root._replace(function=function.__name__), tuple(path), use.is_write)

    def _parameters(self, visit: Visit) -> dict[str, Read]:
        """Returns the parameters whose values are known. Adds those of `*args` and `**kwargs`."""
        origin, function = visit.function, visit.function.value
        code = function.__code__
        names = code.co_varnames[: code.co_argcount]
        defaults: Json = dict(zip(names[::-1], (function.__defaults__ or ())[::-1], strict=False))
        defaults |= function.__kwdefaults__ or {}
        # Another function's caller may override its defaults.
        prefix = (
            "" if function is self._root else f"{function.__qualname__.split('>.')[-1]}() default "
        )
        found = {
            name: origin.part(prefix + name, it)
            for name, it in defaults.items()
            if it is not INJECTED and (prefix or name not in self._supplied)
        }
        for name, given in zip(names, visit.args, strict=False):
            found[name] = given._replace(name=name) if given.name.startswith("args[") else given
        accepted = code.co_varnames[: code.co_argcount + code.co_kwonlyargcount]
        extra = (it for name, it in visit.keywords.items() if name not in accepted)
        for argument in (*visit.args[len(names) :], *extra):
            self._add(argument)
        return found | {name: it for name, it in visit.keywords.items() if name in accepted}

    def _captured(self, origin: Read) -> dict[str, Read]:
        function, found = origin.value, {}
        for name, cell in zip(
            function.__code__.co_freevars, function.__closure__ or (), strict=True
        ):
            try:
                value = cell.cell_contents
            except ValueError:  # The variable is not assigned yet.
                value = MISSING
            if name != "__class__" and (value is not wrapped(function) or value is None):
                is_shared = origin.is_shared or id(cell) in self._shared
                is_global = origin.is_global or id(cell) in self._worker
                found[name] = Read(name, value, cell, name, is_shared, is_global)
        return found

    def _use_unknown(self, function: FunctionType, use: Use) -> None:
        """Notes a change to an argument, which may be a value that is described elsewhere."""
        code = function.__code__
        parameters = code.co_varnames[: code.co_argcount + code.co_kwonlyargcount]
        if use.is_global or use.variable not in parameters or not use.path:
            return
        *leading, last = use.path
        if use.is_write and last.name is not None:
            self.writes.anywhere.add(last.name)
        elif use.is_write or last.name in COLLECTING | TAKING:
            if not leading or leading[-1].name is not None:
                self.writes.anywhere.add(leading[-1].name if leading else None)

    def _use(self, read: Read, path: tuple[Member, ...], is_write: bool) -> None:
        """Narrows a variable to the member that the code uses."""
        if is_write and not path:
            self._write(read, read.holder, read.member)
            return
        changes = is_write or bool(path and path[-1].name in COLLECTING | TAKING)
        for index, member in enumerate(path):
            value, kind = read.value, type(read.value)
            is_container = issubclass(kind, CONTAINERS)
            if not read.is_shared and _is_mutable(kind) and self.is_shared(value):
                read = read._replace(is_shared=True)
            if is_write and index == len(path) - 1:
                holder = vars(value) if kind is ModuleType else value
                place = read if member.is_item else read.at(member, MISSING)._replace(holder=holder)
                self._write(place, holder, member.name)
                if is_container or not member.is_item:
                    return
                break
            if is_container and not member.is_item and member.name in COLLECTING | TAKING:
                self._write(read, value, None)
                if member.name in COLLECTING:
                    return
            if self.writes.assigns(read.holder, read.member):
                break
            if (inner := self._member(read, member)) is None:
                return
            if inner is read:
                if changes and (is_container or read.is_placeholder):
                    self._write(read, value, None if is_container else member.name)
                break
            read = inner
        self._add(read)

    def _write(self, place: Read, holder: Any, member: Key) -> None:
        """`place` is the variable that the code assigns, or the container that it changes."""
        self.writes.add(holder, member)

    def _member(self, read: Read, member: Member) -> Read | None:
        """Returns `read` if the value counts as a whole, and `None` if the member is code."""
        value, kind, name = read.value, type(read.value), member.name
        if member.is_item or not isinstance(name, str):
            if kind is dict and name is not None:
                return read.at(member, value.get(name, MISSING))
            if kind in (list, tuple) and isinstance(name, int) and -len(value) <= name < len(value):
                return read.at(member, value[name])
            return read
        if issubclass(kind, EnumMeta) and name in value._member_map_:
            return read.at(member, value._member_map_[name])
        if kind is ModuleType:
            found = read.at(member, vars(value).get(name, MISSING))
            found = found._replace(holder=vars(value), is_shared=True, is_global=True)
            if self.application.has(value.__name__):
                return found
            if not read.is_global:
                self.code.append(value.__name__)
            return found._replace(value=MISSING) if name in ("environ", "getenv") else None
        is_class = issubclass(kind, type)
        owner = value if is_class else kind
        if not (self.application.describes(owner) or issubclass(kind, tuple)):
            return read
        if not is_class and name in (own := fields(value)):
            return read.at(member, own[name])
        if (found := class_attribute(owner, name)) is MISSING:
            is_dynamic = is_class or class_attribute(kind, "__getattr__") is not MISSING
            return read if is_dynamic else read.at(member, MISSING)
        if class_attribute(type(found), "__get__") is MISSING or issubclass(type(found), owner):
            constant = read.at(member, found)._replace(is_shared=True, is_global=True)
            label = f"{owner.__name__}() default {name}"  # An instance may have its own value.
            return constant._replace(name=label) if read.is_placeholder else constant
        definers = (base for base in owner.__mro__ if name in vars(base))
        is_code = type(found) in _METHODS or wrapped(found) is not None
        if not is_code or not self.application.has(next(definers).__module__):
            return read
        if is_class and not read.is_placeholder:
            self.follow(read)
        self._call_all(owner, name, _placeholder(owner) if is_class else read)
        return None

    def _add(self, read: Read) -> None:
        kind = type(read.value)
        if read.is_placeholder or issubclass(kind, (logging.Logger, logging.LoggerAdapter)):
            return
        if read.value is os.getenv:
            self._add(read._replace(value=MISSING))
        elif kind is ModuleType and not self.application.has(read.value.__name__):
            self.code.append(read.value.__name__)
        elif self.writes.assigns(read.holder, read.member) or not self.follow(read):
            if issubclass(kind, defaultdict):  # Reading a missing key adds it.
                self.writes.add(read.value, None)
            self.reads.setdefault((read.name, id(read.value)), read)


def _placeholder(kind: type) -> Read:
    return Read(kind.__name__, kind, is_shared=True, is_global=True, is_placeholder=True)


def _own_names(kind: type, application: Application) -> Iterator[str]:
    for base in kind.__mro__:
        if application.has(base.__module__):
            yield from vars(base)


def _is_mutable(kind: type) -> bool:
    return not issubclass(kind, (str, bytes, int, float, tuple, frozenset))
