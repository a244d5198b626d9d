"""Runs agents of the OpenAI Agents SDK as tasks. Needs `pip install 'standfast[openai-agents]'`."""

from importlib.util import find_spec

if not find_spec("agents"):
    raise ImportError("this adapter needs an extra: pip install 'standfast[openai-agents]'")

from ..app import App
from ._runner import Runner, as_tool
from ._runner import install as _install
from ._tools import step_options

__all__ = ["App", "Runner", "as_tool", "step_options"]

_install()
