"""LangChain agents and LangGraph graphs behave the same in a task, with or without kills."""

import event_stream_cases  # noqa: F401
import langgraph_cases  # noqa: F401
from langchain_cases import suite

test_same_behaviour = suite.as_test()


def test_nodes_models_and_tools_are_steps() -> None:
    killed = suite.comparison("own_tool_node-async").killed
    assert killed.steps == [
        *("graph-1", "chat-1", "model-1", "chat.result-1"),
        *("tools-1", "lookup-1", "tools.result-1"),
        *("chat-2", "model-2", "chat.result-2"),
    ]
    assert killed.killed_after == killed.steps
    assert (killed.holds, killed.spent["tokens"]) == (["approval"], 220)
