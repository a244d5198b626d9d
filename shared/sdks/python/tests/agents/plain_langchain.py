"""A worker that uses LangChain in tasks without importing its adapter."""

import contextlib
import sys
from typing import Any

from standfast import App, UsageError, request_input


def target(name: str, ask: Any = None) -> Any:
    from langchain_core.language_models import FakeListChatModel
    from langgraph.graph import START, MessagesState, StateGraph

    model = FakeListChatModel(responses=["Hi"])

    def node(state: MessagesState) -> Any:
        return {"messages": ask() if ask else model.invoke("Hello")}

    graph: Any = StateGraph(MessagesState).add_node(node).add_edge(START, "node").compile()
    return model if name == "model" else (lambda text: {"messages": text}) | graph


def define(app: App) -> Any:
    @app.step
    def ask() -> str:
        from langchain_core.language_models import GenericFakeChatModel
        from langchain_core.messages import AIMessage

        usage: Any = {"input_tokens": 2, "output_tokens": 1, "total_tokens": 3}
        GenericFakeChatModel(messages=iter([AIMessage("", usage_metadata=usage)])).invoke("Hello")
        return str(target("model").invoke("Hello").text)

    @app.task(lease={"limits": {"usd": 1}})
    async def in_the_task(name: str) -> None:
        with contextlib.suppress(UsageError):
            target(name).invoke("Hello")

    @app.task(lease={"limits": {"usd": 1}})
    def in_a_step() -> str:
        return str(target("graph", ask).invoke("Hello")["messages"][-1].text)

    @app.task
    def without_a_budget() -> str:
        return f"{target('model').invoke('Hello').text} {request_input('Name?')}"

    return in_the_task, in_a_step, without_a_budget


if __name__ == "__main__":
    define(app := App(queue=sys.argv[1]))
    target("graph").invoke("Hello")
    app.run(cache_size=0)
