"""Runs LangChain agents as tasks. Needs `pip install 'standfast[langchain]'`."""

from importlib.util import find_spec

if not find_spec("langchain"):
    raise ImportError("this adapter needs an extra: pip install 'standfast[langchain]'")

from ..app import App
from ..langgraph import durable
from ._agents import create_agent, init_chat_model

__all__ = ["App", "create_agent", "durable", "init_chat_model"]
