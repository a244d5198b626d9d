"""Runs LangGraph graphs as tasks. Needs `pip install 'standfast[langgraph]'`."""

from importlib.util import find_spec

if not find_spec("langgraph"):
    raise ImportError("this adapter needs an extra: pip install 'standfast[langgraph]'")

from langgraph.graph import END, START, MessagesState, add_messages

from ..app import App
from ._builders import StateGraph, create_react_agent, durable, entrypoint, task

__all__ = [
    "END",
    "START",
    "App",
    "MessagesState",
    "StateGraph",
    "add_messages",
    "create_react_agent",
    "durable",
    "entrypoint",
    "task",
]
