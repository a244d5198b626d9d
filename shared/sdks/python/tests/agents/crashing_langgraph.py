"""A worker with a LangGraph agent, whose node hangs after its second reply if it is told to."""

import threading
from pathlib import Path
from typing import Any

from langgraph.prebuilt import ToolNode, tools_condition

from langchain_cases import chat_model
from standfast.langgraph import START, App, MessagesState, StateGraph, durable


def define(app: App, url: str, ledger: Path, hangs: threading.Event) -> Any:
    def write(line: str) -> str:
        with ledger.open("a") as file:
            print(line, file=file)
        return line

    def lookup() -> str:
        """Finds the order."""
        return write("lookup")

    def refund(cents: int) -> str:
        """Refunds the order."""
        return write(f"refund-{cents}")

    model = durable(chat_model(url, max_tokens=10).bind_tools([lookup, refund]))

    def chat(state: MessagesState) -> Any:
        reply = model.invoke(state["messages"])
        if hangs.is_set() and len(state["messages"]) > 1:
            write("hanging")
            threading.Event().wait()
        return {"messages": [reply]}

    builder = StateGraph(MessagesState).add_node(chat).add_node(ToolNode([lookup, refund]))
    builder.add_edge(START, "chat").add_edge("tools", "chat")
    builder.add_conditional_edges("chat", tools_condition)
    graph: Any = builder.compile(
        tool_steps={"refund": {"approval": True, "effect": "irreversible"}}
    )

    @app.task(name="graph", lease={"limits": {"output_tokens": 25}})
    def support(ticket: str) -> Any:
        return graph.invoke({"messages": ticket})["messages"][-1].text

    return support
