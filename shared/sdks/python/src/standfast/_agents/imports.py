"""Waits for the application to import a framework, because importing one takes a second."""

from __future__ import annotations

import importlib
import sys
from collections.abc import Callable
from importlib.machinery import ModuleSpec
from importlib.util import find_spec
from types import ModuleType
from typing import Any

Callback = Callable[[ModuleType], None]


def after_import(package: str, callback: Callback) -> None:
    if package in sys.modules:
        callback(importlib.import_module(package))  # Waits for another thread's import.
    else:
        sys.meta_path.insert(0, _Finder(package, callback))


class _Finder:
    def __init__(self, package: str, callback: Callback) -> None:
        self._package, self._callback, self._is_searching = package, callback, False

    def find_spec(self, name: str, path: Any, target: Any = None) -> ModuleSpec | None:
        if name != self._package or self._is_searching:
            return None
        self._is_searching = True
        try:
            spec: Any = find_spec(name)
        finally:
            self._is_searching = False
        if spec and spec.loader:
            spec.loader = _Loader(spec.loader, self._callback)
        return spec if isinstance(spec, ModuleSpec) else None


class _Loader:
    def __init__(self, loader: Any, callback: Callback) -> None:
        self._loader, self._callback = loader, callback

    def __getattr__(self, name: str) -> Any:
        return getattr(self._loader, name)

    def exec_module(self, module: ModuleType) -> None:
        self._loader.exec_module(module)
        self._callback(module)
