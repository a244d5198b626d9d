"""Runs Pydantic AI agents as tasks. Needs `pip install 'standfast[pydantic-ai]'`."""

from importlib.util import find_spec

if not find_spec("pydantic_ai"):
    raise ImportError("this adapter needs an extra: pip install 'standfast[pydantic-ai]'")

from ..app import App
from ._capability import Durability

__all__ = ["App", "Durability"]
