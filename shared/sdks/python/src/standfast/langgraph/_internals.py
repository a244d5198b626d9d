"""Checks the undocumented parts of the frameworks that the adapter needs, for lack of a hook."""

from __future__ import annotations

import functools
import pkgutil
from collections.abc import Callable
from importlib.metadata import version
from typing import Any

from langchain_core.language_models import BaseChatModel
from langgraph.config import get_config
from langgraph.func import entrypoint
from langgraph.graph import END, START, MessagesState, StateGraph
from langgraph.prebuilt import ToolNode

from ._messages import message_keys
from ._scopes import refuse

CHECKPOINT_MODULE = "langgraph.pregel._checkpoint"
_EVENT_HANDLER = "langchain_core.tracers.event_stream:_AstreamEventsCallbackHandler.__init__"


def require(is_unchanged: object, part: str) -> None:
    if not is_unchanged:
        refuse(
            f"langgraph {version('langgraph')} with langchain-core {version('langchain-core')} has "
            f"changed {part}, which Standfast needs; upgrade `standfast`, or pin earlier versions"
        )


def use_up_unaddressed_answer() -> None:
    """Does what a skipped subgraph has done with an answer that names no interrupt, if any."""
    pads = [it for it in get_config()["configurable"].values() if hasattr(it, "get_null_resume")]
    require(pads, "the scratchpad of a node")
    pads[0].get_null_resume(True)


@functools.cache
def check_internals() -> None:
    """It runs no graph, because that would appear in the application's traces."""
    for part, check in _checks().items():
        try:
            is_unchanged = check()
        except (AttributeError, ImportError, LookupError, TypeError):
            is_unchanged = False
        require(is_unchanged, part)


def _checks() -> dict[str, Callable[[], object]]:
    def end(state: Any) -> Any:
        return END

    builder = StateGraph(MessagesState).add_node("a", end).add_edge(START, "a")
    graph: Any = builder.add_conditional_edges("a", end).compile()
    node = graph.nodes["a"]

    def appends_a_writer() -> bool:
        before, branch = list(node.writers), graph.builder.branches["a"]["end"]
        graph.attach_branch("a", "end", branch._replace(path=branch.path))
        return bool(node.writers[:-1] == before and branch.path.func is end)

    return {
        "`PregelNode`": lambda: (
            {"bound", "metadata", "subgraphs", "timeout"} <= vars(node.copy({})).keys()
        ),
        "a node's `func` and `afunc`": lambda: (
            node.bound.func is end and type(node.bound.afunc) is functools.partial
        ),
        "`attach_branch`": appends_a_writer,
        "a channel's `operator`": lambda: message_keys(graph.channels) == ["messages"],
        "the channels of an entrypoint": lambda: "__previous__" in entrypoint()(end).channels,
        "`ToolNode.tools_by_name`": lambda: (it := ToolNode([])).tools_by_name is it.tools_by_name,
        "`_get_ls_params`": lambda: BaseChatModel._get_ls_params,
        "the IDs of event streams": lambda: all(
            getattr(BaseChatModel, it) for it in ("_iter_v2_events", "_aiter_v2_events")
        ),
        "the handler of `astream_events`": lambda: pkgutil.resolve_name(_EVENT_HANDLER),
        "checkpoint IDs": lambda: all(
            pkgutil.resolve_name(f"{CHECKPOINT_MODULE}:{it}")
            for it in ("create_checkpoint", "uuid6")
        ),
    }
