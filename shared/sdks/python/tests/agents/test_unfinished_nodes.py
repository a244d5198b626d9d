"""A node that starts over does not repeat its output."""

import contextlib
import io
import logging
import sys
from typing import Any

import pytest
from langchain_core.tools import tool
from test_langchain import asking, graph_of

from standfast.langgraph import MessagesState, durable
from world import World


def test_each_line_appears_once(world: World, capfd: Any, caplog: pytest.LogCaptureFixture) -> None:
    def say(text: str) -> None:
        """Prints and logs."""
        print(text, file=sys.__stdout__, flush=True)
        logging.getLogger("shop").warning(text)

    approved = durable(tool(say), approval=True)

    def node(state: Any) -> Any:
        with contextlib.redirect_stdout(io.StringIO()) as redirected:
            print("kept", end="")
        say("a")
        approved.invoke({"text": "b"})
        say("c")
        approved.invoke({"text": "d"})
        say("e")
        return {"messages": redirected.getvalue()}

    handle = world.start(asking(graph_of(MessagesState, node)), "Hello")
    for _ in range(2):
        world.hold(handle, "approval")
        world.suspended(handle)
        world.answer(handle, "approval", "approve")
    assert world.finish(handle) == "kept"
    logged = [it.msg for it in caplog.records if it.name == "shop"]
    assert capfd.readouterr().out.split() == logged == list("abcde")
