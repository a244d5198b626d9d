"""Names the version of the code that a worker runs."""

from __future__ import annotations

import contextlib
import hashlib
import inspect
import os
import re
import sys
from collections.abc import Iterable
from pathlib import Path
from types import ModuleType

from .._handlers import Handler

VARIABLE = "STANDFAST_BUILD"

DIGEST_CHARS = 12

_VALID = re.compile(r"[!-~]{1,128}")
_LIBRARY_FOLDERS = {"site-packages", "dist-packages"}
_STANDARD = Path(os.__file__).parent
_SDK = Path(__file__).parent.parent


def chosen_build(build: str | None) -> str | None:
    """Returns the build that the argument or the environment names, if any."""
    name, given = "`build`", build
    if build is None:
        name, given = VARIABLE, os.environ.get(VARIABLE, "").strip() or None
    if given is not None and not (isinstance(given, str) and _VALID.fullmatch(given)):
        raise ValueError(f"{name} must be 1 to 128 ASCII characters without spaces, not {given!r}")
    return given


def source_digest(handlers: Iterable[Handler]) -> str:
    """Hashes the modules that define the handlers, and the loaded modules of the same project.

    Paths are left out, so that the same code has the same build on every machine.
    """
    contents, roots = set[bytes](), set[Path]()
    for handler in handlers:
        function = inspect.unwrap(handler.function)
        name = getattr(function, "__module__", None) or ""
        if root := _root(name):
            roots.add(root)
        elif code := getattr(function, "__code__", None):  # From a notebook or `python -c`.
            contents.add(_describe(code).encode(errors="replace"))
    # An agent framework loads thousands of modules, and comparing their `Path`s is slow.
    names = [os.path.normcase(root.name) for root in roots]
    for module in list(sys.modules.values()):
        file = os.path.normcase(_file(module))
        if os.path.isabs(file) and not any(it in file for it in names):
            continue
        if (path := _path(module)) and any(_belongs(path, root) for root in roots):
            with contextlib.suppress(OSError):
                contents.add(path.read_bytes())
    digests = sorted(hashlib.sha256(content).digest() for content in contents)
    return hashlib.sha256(b"".join(digests)).hexdigest()[:DIGEST_CHARS]


def _file(module: object) -> str:
    if type(module) is ModuleType:
        file = vars(module).get("__file__")
    else:  # Reading the attribute would load a lazy module.
        file = inspect.getattr_static(module, "__file__", None)
    return file if isinstance(file, str) and file.endswith(".py") else ""


def _path(module: object) -> Path | None:
    return Path(file).absolute() if (file := _file(module)) else None


def _root(name: str) -> Path | None:
    """Returns the folder with a module's project, or its package if that is installed."""
    module = sys.modules.get(name)
    if not (path := _path(module)) or not path.is_file():
        return None
    package = getattr(module, "__package__", None) or ""
    depth = min(len(package.split(".")) if package else 0, len(path.parents) - 1)
    if path.parents[depth].name not in _LIBRARY_FOLDERS:
        return path.parents[depth]
    return path.parents[depth - 1] if depth else path


def _belongs(path: Path, root: Path) -> bool:
    if not path.is_relative_to(root) or path.is_relative_to(_SDK):
        return False
    is_standard = path.is_relative_to(_STANDARD) and _STANDARD.is_relative_to(root)
    return not is_standard and _LIBRARY_FOLDERS.isdisjoint(path.relative_to(root).parts)


def _describe(value: object) -> str:
    """Describes compiled code without its addresses, or the order of its sets."""
    if inspect.iscode(value):
        return repr((value.co_code, value.co_names, [*map(_describe, value.co_consts)]))
    return repr(sorted(map(repr, value)) if isinstance(value, frozenset) else value)
